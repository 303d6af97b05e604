package @package@;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.UncheckedIOException;
import java.net.URI;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Base64;
import java.util.Collections;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.function.Function;
import java.util.stream.Collectors;

/** The description of a running server or process, and the client for its control API. */
final class ReadyFile {
    static final String NEEDED_RUSD = "rusd 0.14.0 or newer";
    private static final int NEEDED_API_VERSION = 2;
    private static final List<String> BINARY_ARGUMENTS = listOf(@binary@);

    private final Map<String, Object> fields;
    private final Function<String, RuntimeException> needsRusd; // makes the exception if a real etcd can't do something

    ReadyFile(Map<String, Object> fields, Function<String, RuntimeException> needsRusd) {
        this.fields = fields;
        this.needsRusd = needsRusd;
    }

    /** Returns the fields of a ready file. Fails if {@code server}, which wrote it, is too old for this helper. */
    static Map<String, Object> parse(String text, String server) {
        Map<String, Object> fields = cast(Json.read(text));
        if (((Number) fields.getOrDefault("api_version", 0)).intValue() < NEEDED_API_VERSION) {
            throw new IllegalStateException("rusd: " + server + " is too old for this helper: use " + NEEDED_RUSD);
        }
        return fields;
    }

    Map<String, Object> fields() {
        return fields;
    }

    /** Returns a copy in which these fields are replaced. */
    ReadyFile with(Map<String, Object> changes) {
        Map<String, Object> changed = new LinkedHashMap<>(fields);
        changed.putAll(changes);
        return new ReadyFile(changed, needsRusd);
    }

    @SafeVarargs
    static <T> List<T> listOf(T... items) {
        List<T> list = new ArrayList<>();
        for (T item : items) {
            list.add(Objects.requireNonNull(item));
        }
        return list;
    }

    static <T, R> List<R> map(List<T> items, Function<T, R> function) {
        return Collections.unmodifiableList(items.stream().map(function).collect(Collectors.toList()));
    }

    @SuppressWarnings("unchecked")
    static <T> T cast(Object value) {
        return (T) value;
    }

    <T> T get(String name) {
        return cast(fields.get(name));
    }

    /** Sends a command, and returns its result. The pairs are names and values of arguments. */
    <T> T command(String route, Option[] options, Object... pairs) {
        Map<String, Object> arguments = new LinkedHashMap<>();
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
        arguments.replaceAll((name, value) -> value instanceof Duration ? toSeconds((Duration) value) : value);
        Map<String, Object> response = cast(Json.read(request(route, Json.write(arguments))));
        return cast(response.get("result"));
    }

    private static Object toSeconds(Duration time) {
        return time.getSeconds() + time.getNano() / 1e9;
    }

    private static boolean hasBytes(Object value) {
        return value instanceof byte[]
                || (value instanceof List && ((List<?>) value).stream().anyMatch(ReadyFile::hasBytes));
    }

    private static Object toBase64(Object value) {
        if (value instanceof List) {
            return map((List<?>) value, ReadyFile::toBase64);
        }
        byte[] bytes = value instanceof String ? ((String) value).getBytes(UTF_8) : (byte[]) value;
        return Base64.getEncoder().encodeToString(bytes);
    }

    /** Sends a GET request, and returns the parsed JSON response. */
    <T> T query(String route) {
        return cast(Json.read(request(route, null)));
    }

    /** Returns the body of the response. Without a body, this is a GET request. */
    String request(String route, String body) {
        RusdHttp response;
        try {
            response = RusdHttp.send(URI.create(fields.get("control_url") + "/" + route), get("control_token"), body);
        } catch (IOException error) {
            if (Thread.currentThread().isInterrupted()) { // for example by JUnit's timeout
                throw new IllegalStateException("rusd: " + route + " was interrupted", error);
            }
            throw new UncheckedIOException("rusd: " + route + ": the server was stopped or has exited", error);
        }
        if (response.status == 200) {
            return response.body;
        }
        Map<String, Object> refusal = cast(Json.read(response.body));
        String reason = (String) refusal.get("error");
        if (Boolean.TRUE.equals(refusal.get("needs_rusd"))) {
            throw needsRusd.apply("rusd: " + reason);
        }
        if (Boolean.TRUE.equals(refusal.get("inconclusive"))) { // so that it can't be mistaken for a timeout
            throw new AssertionError("rusd: " + route + ": " + reason);
        }
        if (Boolean.TRUE.equals(refusal.get("timed_out"))) {
            throw new Etcd.TimedOutException("rusd: " + route + ": " + reason);
        }
        throw new IllegalStateException("rusd: " + route + ": " + reason);
    }

    static String readAll(InputStream stream) throws IOException {
        try (InputStream input = stream) {
            ByteArrayOutputStream all = new ByteArrayOutputStream();
            byte[] buffer = new byte[8192];
            for (int count = input.read(buffer); count >= 0; count = input.read(buffer)) {
                all.write(buffer, 0, count);
            }
            return new String(all.toByteArray(), UTF_8);
        }
    }
}
