package @package@;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedInputStream;
import java.io.ByteArrayOutputStream;
import java.io.DataInputStream;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.URI;
import java.net.UnknownHostException;
import java.nio.channels.Channels;
import java.nio.channels.SocketChannel;

/**
 * One HTTP exchange with rusd's control API. The JDK's clients don't fit: HttpClient needs Java 11 and another module,
 * and HttpURLConnection ignores interrupts and may send a command twice.
 */
final class RusdHttp {
    final int status;
    final String body;

    private RusdHttp(int status, byte[] body) {
        this.status = status;
        this.body = new String(body, UTF_8);
    }

    /** Sends a POST request, or a GET request if the body is null, and waits for the response. */
    static RusdHttp send(URI uri, String token, String body) throws IOException {
        String content = body == null ? "" : body;
        String query = uri.getRawQuery() == null ? "" : "?" + uri.getRawQuery();
        String request = (body == null ? "GET " : "POST ") + uri.getRawPath() + query + " HTTP/1.1\r\n"
                + "Host: " + uri.getRawAuthority() + "\r\n"
                + "Authorization: Bearer " + token + "\r\n"
                + "Rusd-Language: Java\r\n"
                + "Content-Length: " + content.getBytes(UTF_8).length + "\r\n"
                + "Connection: close\r\n\r\n" + content;
        InetSocketAddress address = new InetSocketAddress(uri.getHost(), uri.getPort() < 0 ? 80 : uri.getPort());
        if (address.isUnresolved()) {
            throw new UnknownHostException(uri.getHost());
        }
        try (SocketChannel channel = SocketChannel.open(address)) {
            Channels.newOutputStream(channel).write(request.getBytes(UTF_8));
            return receive(new DataInputStream(new BufferedInputStream(Channels.newInputStream(channel))));
        }
    }

    private static RusdHttp receive(DataInputStream input) throws IOException {
        int status = Integer.parseInt(readLine(input).split(" ", 3)[1]);
        int length = -1;
        for (String line = readLine(input); !line.isEmpty(); line = readLine(input)) {
            String[] header = line.split(": *", 2);
            if (header[0].equalsIgnoreCase("Content-Length")) {
                length = Integer.parseInt(header[1]);
            }
        }
        return new RusdHttp(status, length < 0 ? readChunks(input) : read(input, length));
    }

    private static byte[] readChunks(DataInputStream input) throws IOException {
        ByteArrayOutputStream all = new ByteArrayOutputStream();
        int length;
        do {
            length = Integer.parseInt(readLine(input), 16);
            all.write(read(input, length));
            readLine(input);
        } while (length > 0);
        return all.toByteArray();
    }

    private static byte[] read(DataInputStream input, int length) throws IOException {
        byte[] bytes = new byte[length];
        input.readFully(bytes);
        return bytes;
    }

    private static String readLine(DataInputStream input) throws IOException {
        StringBuilder line = new StringBuilder();
        for (int next = input.readUnsignedByte(); next != '\n'; next = input.readUnsignedByte()) {
            line.append((char) next);
        }
        return line.toString().trim();
    }
}
