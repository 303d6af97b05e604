"""The wire protocols: HTTP/2 and gRPC (both sans-IO), and the sockets and tasks that drive them.

To follow a Put request, read the modules in this order:

1. ``net.poller`` and ``net.link`` read from the socket.
2. ``http2.connection`` and ``http2.hpack`` parse the frames and the headers.
3. ``grpc.server`` calls the handler.  Its ``PendingAnswer`` gets a result when the write has been applied.
4. ``http2.sending`` queues the response, and ``net.flusher`` sends it, with one system call per connection.

A connection's *read callback* (``turn`` in a few names) parses a limited amount of received data and calls
the handlers, without yielding to the event loop.  Output queued during the callback is sent when it ends.
"""
