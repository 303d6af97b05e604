package @package@;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.io.InputStream;
import java.io.UncheckedIOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.time.Duration;
import java.util.Base64;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;

/** The description of a running server or process, and the client for its control API. */
record ReadyFile(Map<String, Object> fields) {
    private static final List<String> BINARY_ARGUMENTS = List.of(@binary@);
    private static final HttpClient HTTP =
            HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).proxy(HttpClient.Builder.NO_PROXY).build();

    @SuppressWarnings("unchecked")
    static <T> T cast(Object value) {
        return (T) value;
    }

    <T> T get(String name) {
        return cast(fields.get(name));
    }

    /** Sends a command, and returns its result. The pairs are names and values of arguments. */
    <T> T command(String route, Option[] options, Object... pairs) {
        var arguments = new LinkedHashMap<String, Object>();
        for (int index = 0; index < pairs.length; index += 2) {
            arguments.put((String) pairs[index], pairs[index + 1]);
        }
        for (Option option : options) {
            arguments.put(option.name, option.value);
        }
        if (arguments.values().stream().anyMatch(ReadyFile::hasBytes) || arguments.containsKey("base64")) {
            BINARY_ARGUMENTS.forEach(name -> arguments.computeIfPresent(name, (unused, value) -> toBase64(value)));
            arguments.put("base64", true);
        }
        arguments.replaceAll((name, value) -> value instanceof Duration time ? toSeconds(time) : value);
        Map<String, Object> response = cast(Json.read(request(route, Json.write(arguments))));
        return cast(response.get("result"));
    }

    private static Object toSeconds(Duration time) {
        return time.getSeconds() + time.getNano() / 1e9;
    }

    private static boolean hasBytes(Object value) {
        return value instanceof byte[] || value instanceof List<?> list && list.stream().anyMatch(ReadyFile::hasBytes);
    }

    private static Object toBase64(Object value) {
        if (value instanceof List<?> list) {
            return list.stream().map(ReadyFile::toBase64).toList();
        }
        return Base64.getEncoder().encodeToString(value instanceof String text ? text.getBytes(UTF_8) : (byte[]) value);
    }

    /** Sends a GET request, and returns the parsed JSON response. */
    <T> T query(String route) {
        return cast(Json.read(request(route, null)));
    }

    /** Returns the body of the response. Without a body, this is a GET request. */
    String request(String route, String body) {
        var request = HttpRequest.newBuilder(URI.create(fields.get("control_url") + "/" + route))
                .header("Authorization", "Bearer " + fields.get("control_token"));
        if (body != null) {
            request.POST(HttpRequest.BodyPublishers.ofString(body, UTF_8));
        }
        HttpResponse<String> response;
        try {
            response = HTTP.send(request.build(), HttpResponse.BodyHandlers.ofString(UTF_8));
        } catch (IOException error) {
            throw new UncheckedIOException("rusd: " + route + ": the server was stopped or has exited", error);
        } catch (InterruptedException error) { // for example by JUnit's @Timeout
            Thread.currentThread().interrupt();
            throw new IllegalStateException("rusd: " + route + " was interrupted", error);
        }
        if (response.statusCode() == 200) {
            return response.body();
        }
        String refusal = ReadyFile.<Map<String, String>>cast(Json.read(response.body())).get("error");
        String advice = "this server can't do that; if it is older than this helper, use a newer rusd: ";
        boolean mayBeOld = response.statusCode() == 404 || refusal.contains("no argument 'base64'");
        throw new IllegalStateException("rusd: " + route + ": " + (mayBeOld ? advice : "") + refusal);
    }

    static String readAll(InputStream stream) throws IOException {
        try (stream) {
            return new String(stream.readAllBytes(), UTF_8);
        }
    }
}
