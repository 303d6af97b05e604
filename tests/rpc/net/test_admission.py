"""The class that earlier releases used to throttle handshakes."""

from rusd.environment.memory_network import channel_pair
from rusd.rpc.grpc.deadlines import Deadlines
from rusd.rpc.net.admission import Admission
from rusd.rpc.net.limits import ConnectionLimits


def test_each_connection_is_served_at_once() -> None:
    served, refused = [], []
    limits = ConnectionLimits(
        handshake_window=1, flood_seconds=1, handshake_delay=1, max_delayed_handshakes=1
    )
    admission = Admission(Deadlines(), lambda: 0.0, limits, serve=served.append, refuse=refused.append)
    channels = [channel_pair()[1] for _ in range(5)]
    for channel in channels:
        admission.add(channel)
        admission.begin_handshake(channel)
    admission.end_handshake(channels[0], succeeded=False)
    assert (served, refused, admission.make_room(), admission.take_delayed()) == (channels, [], False, [])
