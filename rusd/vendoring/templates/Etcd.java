package @package@;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.URI;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Base64;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.function.Function;
import org.junit.jupiter.api.extension.AfterAllCallback;
import org.junit.jupiter.api.extension.AfterEachCallback;
import org.junit.jupiter.api.extension.BeforeAllCallback;
import org.junit.jupiter.api.extension.BeforeEachCallback;
import org.junit.jupiter.api.extension.ExtensionContext;
import org.opentest4j.TestAbortedException;

/**
 * A JUnit 5 extension that runs an in-memory etcd that fails on demand.
 *
 * <pre>
 * &#64;RegisterExtension final Etcd etcd = Etcd.server();
 * </pre>
 *
 * <p>Each test gets a new server. If the field is static, or the class has the PER_CLASS lifecycle, its tests
 * share one server and its keys.
 * A test fails if a planned fault is never triggered, and a failed test prints the server's timeline.
 *
 * <p>Methods throw {@link IllegalStateException} if the server refuses a command.
 */
public class Etcd implements BeforeAllCallback, AfterAllCallback, BeforeEachCallback, AfterEachCallback {
    private static final int MAX_LINES = 300;

    private final int size; // 0 if this object doesn't start the server
    private final List<String> flags;
    private ReadyFile process;
    private volatile ReadyFile file;
    volatile boolean showsValues;
    private String owner; // the id of the class or test whose end stops the server
    private int runningTests;
    private boolean isParallel; // whether the latest test began while another one ran

    Etcd(int size, List<String> flags, ReadyFile file) {
        this.size = size;
        this.flags = flags;
        this.file = file;
    }

    /**
     * Returns a server, which JUnit starts.
     *
     * @param flags etcd's flags, such as "--max-request-bytes=1000", and "--frozen-time", "--tls" and "--auth"
     */
    public static Etcd server(String... flags) {
        return new Etcd(1, List.of(flags), null);
    }

    /** Returns the running server or fault proxy that wrote this file with --ready-file. */
    public static Etcd connect(Path readyFile) throws IOException {
        var file = new ReadyFile(ReadyFile.cast(Json.read(Files.readString(readyFile))));
        if (file.get("control_url") == null) {
            throw new IOException("rusd: the server that wrote " + readyFile + " must be started with --control=127.0.0.1:0");
        }
        return file.get("members") == null ? new Etcd(0, List.of(), file) : new EtcdCluster(0, List.of(), file);
    }

    // ---- test lifecycle

    /** Starts the server without JUnit, if it isn't running. It runs until {@link #stop} or until Java exits. */
    public synchronized Etcd start() {
        if (file == null) {
            process = RusdProcess.current();
            var arguments = new ArrayList<Object>(List.of("members", size, "flags", flags));
            if (process.get("keeps_logs") != null) {
                arguments.addAll(List.of("keep_log", true));
            }
            file = new ReadyFile(process.command("start", Option.NONE, arguments.toArray()));
            List<?> warnings = (List<?>) file.fields().getOrDefault("warnings", List.of());
            warnings.forEach(warning -> System.err.println("rusd: warning: " + warning));
        }
        return this;
    }

    /** Stops a server from {@link #start}, and returns its log. A second call does nothing. */
    public synchronized String stop() {
        if (process == null) {
            return "";
        }
        try {
            Map<String, String> result = process.command("stop", Option.NONE, "server", file.fields().get("id"));
            return result == null ? "" : result.get("log");
        } finally {
            process = null;
            file = null;
            owner = null;
        }
    }

    @Override
    public synchronized void beforeAll(ExtensionContext context) {
        if (file == null) {
            start();
            owner = context.getUniqueId();
        }
    }

    @Override
    public synchronized void afterAll(ExtensionContext context) {
        if (context.getUniqueId().equals(owner)) {
            stop();
        }
    }

    @Override
    public synchronized void beforeEach(ExtensionContext context) {
        isParallel = runningTests > 0;
        if (runningTests++ == 0 && file != null) {
            takeHints();
            clearCalls();
        }
        beforeAll(context);
    }

    @Override
    public synchronized void afterEach(ExtensionContext context) {
        runningTests = Math.max(0, runningTests - 1);
        if (file == null) {
            return;
        }
        Throwable failure = context.getExecutionException().orElse(null);
        boolean isSkipped = failure instanceof TestAbortedException;
        boolean hasFailed = failure != null && !isSkipped;
        boolean wasInterrupted = Thread.interrupted(); // or the requests below would fail
        String method = context.getRequiredTestMethod().getName();
        String shown = context.getDisplayName(); // for a parameterized test, this is only the arguments
        String test = "rusd: " + (shown.startsWith(method) ? shown : method + " " + shown) + ": ";
        try {
            takeHints().forEach((name, text) -> System.err.println(test + "hint " + name + ": " + text));
            // If tests share the server in parallel, only the last one checks and clears the faults.
            List<String> unmet = isSkipped || runningTests > 0 ? List.of() : unmet();
            hasFailed |= !unmet.isEmpty();
            if (hasFailed) {
                System.err.println(test + "etcd timeline:\n" + shortened(timeline()));
            }
            if (!unmet.isEmpty()) {
                String doubt = isParallel ? " (another test that ran in parallel may have planned this fault)" : "";
                throw new AssertionError("rusd: " + String.join("; ", unmet) + doubt);
            }
        } finally {
            if (context.getUniqueId().equals(owner)) {
                String log = stop();
                if (hasFailed && !log.isEmpty()) {
                    System.err.println(test + "rusd log:\n" + shortened(log));
                }
            } else if (runningTests == 0) {
                clearFaults();
            }
            if (wasInterrupted) {
                Thread.currentThread().interrupt();
            }
        }
    }

    /** Returns the last lines of the text. If it omits any, it saves the full text and names that file. */
    private static String shortened(String text) {
        List<String> lines = text.lines().toList();
        int omitted = lines.size() - MAX_LINES;
        if (omitted <= 0) {
            return String.join("\n", lines);
        }
        try {
            Path saved = Files.writeString(Files.createTempFile("rusd-", ".txt"), text);
            String note = "(" + omitted + " earlier lines omitted; the full text is in " + saved + ")\n";
            return note + String.join("\n", lines.subList(omitted, lines.size()));
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    ReadyFile file() {
        ReadyFile current = file;
        if (current == null) {
            throw new IllegalStateException("rusd: the server is not running. Annotate its field with "
                    + "@RegisterExtension, and make it static if you need it in @BeforeAll. Or call start().");
        }
        return current;
    }

    /** Reads the addresses again, because the members have changed. */
    void refresh() {
        var fields = new HashMap<>(file().fields());
        fields.putAll(file().<Map<String, Object>>query("ready-file"));
        file = new ReadyFile(fields);
    }

    // ---- addresses and credentials

    /** Returns the client URL, such as "http://127.0.0.1:41234". For a cluster, this is the first member's. */
    public String url() {
        return address().url();
    }

    /** Returns the URL of each member. */
    public List<String> urls() {
        return address().urls();
    }

    /** Returns the members' URLs in the form that jetcd's {@code Client.builder().endpoints(...)} takes. */
    public List<URI> uris() {
        return address().uris();
    }

    /** Returns the address in all its forms. */
    public Address address() {
        Map<String, String> env = ReadyFile.cast(file().fields().getOrDefault("env", Map.of()));
        return new Address("", file().get("client_urls"), env);
    }

    /** With --tls, returns the CA certificate that clients must trust. */
    public Path caFile() {
        return Path.of(credential("ca_file", "--tls"));
    }

    /** With --tls, returns the client certificate. */
    public Path certFile() {
        return Path.of(credential("cert_file", "--tls"));
    }

    /** With --tls, returns the client certificate's private key. */
    public Path keyFile() {
        return Path.of(credential("key_file", "--tls"));
    }

    /** With --auth, returns the user name that clients log in with. */
    public String user() {
        return credential("user", "--auth");
    }

    /** With --auth, returns the password that clients log in with. */
    public String password() {
        return credential("password", "--auth");
    }

    private String credential(String name, String flag) {
        String value = file().get(name);
        if (value == null) {
            throw new IllegalStateException("rusd: this server has no " + name + "; start it with " + flag);
        }
        return value;
    }

    // ---- recorded activity

    /** Returns the calls of all clients, oldest first. */
    public List<Call> calls() {
        return toCalls(file().query("calls"));
    }

    /** Describes the planned faults that have not been triggered yet. */
    public List<String> unmet() {
        return file().query("unmet");
    }

    /** Returns a line of text for each call, watch event and fault so far. */
    public String timeline() {
        return file().request("timeline.txt?values=" + showsValues, null);
    }

    /** Returns the timeline as maps. */
    public List<Map<String, Object>> timelineEntries() {
        return file().query("timeline?values=" + showsValues);
    }

    /** Chooses whether the timeline shows the values of keys. */
    public void showValues(boolean isShown) {
        showsValues = isShown;
    }

    // ---- commands

    @Etcd@

    // ---- results

    /** Where clients connect. {@code name} comes from {@link #addressFor}, and {@code env} is for etcdctl. */
    public record Address(String name, List<String> urls, Map<String, String> env) {
        public Address {
            env = new HashMap<>(env);
            env.put("ETCDCTL_ENDPOINTS", String.join(",", urls));
        }

        /** Returns the first URL. */
        public String url() {
            return urls.get(0);
        }

        /** Returns the URLs in the form that jetcd takes. */
        public List<URI> uris() {
            return urls.stream().map(URI::create).toList();
        }

        /** Returns the URLs without their scheme, such as "127.0.0.1:41234". */
        public List<String> endpoints() {
            return urls.stream().map(url -> url.replaceFirst("^https?://", "")).toList();
        }

        /** Returns the host of the first URL. */
        public String host() {
            return uris().get(0).getHost();
        }

        /** Returns the port of the first URL. */
        public int port() {
            return uris().get(0).getPort();
        }
    }

    /** A call such as "KV/Put". The request is as etcd's JSON gateway shows it, with keys and values in base64. */
    public record Call(String method, String client, Map<String, Object> request) {}

    /** A lease, with its remaining time to live. {@code client} is the name from {@link #addressFor}, or "". */
    public record Lease(long id, Duration ttl, Duration grantedTtl, List<String> keys, String client) {}

    /** A copy of keys and leases, for {@link #restore}. */
    public record Checkpoint(long id) {}

    /** Calls or watch events that the server holds back until they are released or the test ends. */
    public final class Hold implements AutoCloseable {
        private final long id;

        Hold(long id) {
            this.id = id;
        }

        @Hold@

        /** Calls {@link #release}. */
        @Override
        public void close() {
            release();
        }
    }

    /** A period during which the server is unavailable. It lasts until you end it or the test finishes. */
    public final class Outage implements AutoCloseable {
        private final long id;

        Outage(long id) {
            this.id = id;
        }

        @Outage@

        /** Calls {@link #end}. */
        @Override
        public void close() {
            end();
        }
    }

    static int toInt(Long number) {
        return Math.toIntExact(number);
    }

    static byte[] toBytes(String base64) {
        return Base64.getDecoder().decode(base64);
    }

    static String toText(String base64) {
        return new String(toBytes(base64), UTF_8);
    }

    static <K, V> Map<K, V> toItems(Map<String, String> items, Function<String, K> toKey, Function<String, V> toValue) {
        var decoded = new LinkedHashMap<K, V>();
        items.forEach((key, value) -> decoded.put(toKey.apply(key), toValue.apply(value)));
        return decoded;
    }

    static ByteBuffer toBuffer(String base64) {
        return ByteBuffer.wrap(toBytes(base64));
    }

    static Address toAddress(String name, Map<String, Object> address) {
        return new Address(name, ReadyFile.cast(address.get("urls")), ReadyFile.cast(address.get("env")));
    }

    static Call toCall(Map<String, Object> call) {
        if (call == null) {
            return null;
        }
        String client = (String) call.getOrDefault("client", "");
        return new Call((String) call.get("method"), client, ReadyFile.cast(call.get("request")));
    }

    static List<Call> toCalls(List<Map<String, Object>> calls) {
        return calls.stream().map(Etcd::toCall).toList();
    }

    static List<Lease> toLeases(List<Map<String, Object>> leases) {
        return leases.stream()
                .map(lease -> new Lease(
                        Long.parseLong((String) lease.get("id")),
                        Duration.ofSeconds((Long) lease.get("ttl")),
                        Duration.ofSeconds((Long) lease.get("granted_ttl")),
                        ReadyFile.<List<String>>cast(lease.get("keys")).stream().map(Etcd::toText).toList(),
                        (String) lease.get("client")))
                .toList();
    }
}
