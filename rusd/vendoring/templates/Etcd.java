package @package@;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
//if interceptors
import java.lang.reflect.Constructor;
import java.lang.reflect.Method;
//end
import java.net.URI;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.Paths;
import java.time.Duration;
import java.util.Base64;
import java.util.Collections;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.function.Function;
//if interceptors
import org.junit.jupiter.api.TestInstance;
//end
//if jupiter
import org.junit.jupiter.api.extension.AfterAllCallback;
import org.junit.jupiter.api.extension.AfterEachCallback;
import org.junit.jupiter.api.extension.BeforeAllCallback;
import org.junit.jupiter.api.extension.BeforeEachCallback;
import org.junit.jupiter.api.extension.ExtensionContext;
import org.junit.jupiter.api.extension.TestExecutionExceptionHandler;
//end
//if interceptors
import org.junit.jupiter.api.extension.InvocationInterceptor;
import org.junit.jupiter.api.extension.ReflectiveInvocationContext;
//end
//if junit4
import org.junit.rules.TestRule;
import org.junit.runner.Description;
import org.junit.runners.model.Statement;
//end

/**
 * An in-memory etcd for JUnit tests that fails on demand.
 *
 * <pre>
 * &#64;@field@ Etcd etcd = Etcd.server();
 * </pre>
 *
//if jupiter
 * <p>Each test gets a new server. If the field is static, or the class has the PER_CLASS lifecycle, its tests
//end
//if junit4
 * <p>Each test gets a new server. If the field is static, and is both a ClassRule and a Rule, the tests of a class
//end
 * share one server and its keys.
 * A test fails if one of its faults hits nothing, and a failed test prints the server's timeline.
 * If RUSD_TIMELINE_DIR names a folder, it also saves the timeline there as a web page.
 *
 * <p>Methods throw {@link IllegalStateException} if the server refuses a command. If RUSD_ETCD_BINARY names a real
 * etcd, tests run on that etcd, and a test that needs rusd is skipped.
 */
//if junit4
public class Etcd implements TestRule {
//end
//if jupiter
public class Etcd implements BeforeAllCallback, AfterAllCallback, BeforeEachCallback, AfterEachCallback,
//end
//if interceptors
        InvocationInterceptor,
//end
//if jupiter
        TestExecutionExceptionHandler {
//end
    private final RusdLifecycle lifecycle;
    volatile boolean showsValues;

    Etcd(int size, List<String> flags, ReadyFile file) {
        lifecycle = new RusdLifecycle(size, flags, file);
    }

    /**
     * Returns a server, which JUnit starts.
     *
     * @param flags etcd's flags, such as "--max-request-bytes=1000", and "--frozen-time", "--tls" and "--auth"
     */
    public static Etcd server(String... flags) {
        return new Etcd(1, ReadyFile.listOf(flags), null);
    }

    /** Returns the running server or fault proxy that wrote this file with --ready-file. */
    public static Etcd connect(Path readyFile) throws IOException {
        String text = ReadyFile.readAll(Files.newInputStream(readyFile));
        ReadyFile file = new ReadyFile(ReadyFile.parse(text, "the server that wrote " + readyFile), IllegalStateException::new);
        if (file.get("control_url") == null) {
            throw new IOException("rusd: the server that wrote " + readyFile + " must be started with --control=127.0.0.1:0");
        }
        List<String> flags = Collections.emptyList();
        return file.get("members") == null ? new Etcd(0, flags, file) : new EtcdCluster(0, flags, file);
    }

    // ---- test lifecycle

    /** Starts the server without JUnit, if it isn't running. It runs until {@link #stop} or until Java exits. */
    public Etcd start() {
        lifecycle.start(IllegalStateException::new);
        return this;
    }

    /** Stops a server from {@link #start}, and returns its log. A second call does nothing. */
    public String stop() {
        return lifecycle.stop();
    }

    //if jupiter
    @Override
    public void beforeAll(ExtensionContext context) {
        lifecycle.enter(context.getUniqueId());
    }

    @Override
    public void afterAll(ExtensionContext context) {
        lifecycle.leave(context.getUniqueId());
    }

    @Override
    public void beforeEach(ExtensionContext context) {
        lifecycle.beforeTest(this, context.getUniqueId());
    }

    @Override
    public void handleTestExecutionException(ExtensionContext context, Throwable failure) throws Throwable {
        throw lifecycle.outcome(failure);
    }

    @Override
    public void afterEach(ExtensionContext context) {
        String method = context.getRequiredTestMethod().getName();
        String shown = context.getDisplayName(); // for a parameterized test, this is only the arguments
        String name = shown.startsWith(method) ? shown : method + " " + shown;
        lifecycle.afterTest(this, context.getUniqueId(), name, context.getExecutionException().orElse(null));
    }

    //end
    //if interceptors
    /** With PER_CLASS, JUnit creates the instance before beforeAll, and Spring already needs the address then. */
    @Override
    @SuppressWarnings("deprecation") // before 5.13, JUnit closes only a CloseableResource
    public <T> T interceptTestClassConstructor(
            Invocation<T> invocation, ReflectiveInvocationContext<Constructor<T>> call, ExtensionContext context)
            throws Throwable {
        // JUnit doesn't call afterAll if the class is disabled, or if Spring fails to start.
        class Cleanup implements ExtensionContext.Store.CloseableResource, AutoCloseable {
            @Override
            public void close() {
                afterAll(context);
            }
        }
        if (context.getTestInstanceLifecycle().orElse(null) == TestInstance.Lifecycle.PER_CLASS) {
            context.getStore(ExtensionContext.Namespace.create(this)).put(context.getUniqueId(), new Cleanup());
            lifecycle.reserve(context.getUniqueId());
        }
        return invocation.proceed();
    }

    @Override
    public <T> T interceptTestFactoryMethod(
            Invocation<T> invocation, ReflectiveInvocationContext<Method> call, ExtensionContext context)
            throws Throwable {
        return ReadyFile.cast(RusdDynamicTests.observe(invocation.proceed(), (name, failure) ->
                lifecycle.afterDynamicTest(this, context.getDisplayName() + " " + name, failure)));
    }

    //end
    //if junit4
    @Override
    public Statement apply(Statement base, Description description) {
        // JUnit calls this method before a Timeout rule starts its clock.
        Optional<RuntimeException> launchFailure = lifecycle.launch();
        return new Statement() {
            @Override
            public void evaluate() throws Throwable {
                if (launchFailure.isPresent()) {
                    throw launchFailure.get();
                }
                Throwable failure = null;
                try {
                    if (description.isTest()) {
                        lifecycle.beforeTest(Etcd.this, this);
                    } else {
                        lifecycle.enter(this);
                    }
                    base.evaluate();
                } catch (Throwable error) {
                    failure = description.isTest() ? lifecycle.outcome(error) : error;
                }
                try {
                    if (description.isTest()) {
                        lifecycle.afterTest(Etcd.this, this, description.getDisplayName(), failure);
                    } else {
                        lifecycle.afterClass(Etcd.this, this, description.getDisplayName(), failure);
                    }
                } catch (RuntimeException | AssertionError error) {
                    if (failure == null || RusdLifecycle.isSkip(failure)) {
                        throw error;
                    }
                    failure.addSuppressed(error);
                }
                if (failure != null) {
                    throw failure;
                }
            }
        };
    }

    //end
    ReadyFile file() {
        return lifecycle.file();
    }

    /** Reads the addresses again, because the members have changed. */
    void refresh() {
        lifecycle.update(file().query("ready-file"));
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
        Map<String, String> env = ReadyFile.cast(file().fields().getOrDefault("env", Collections.emptyMap()));
        return new Address("", file().get("client_urls"), env);
    }

    /** With --tls, returns the CA certificate that clients must trust. */
    public Path caFile() {
        return Paths.get(credential("ca_file", "--tls"));
    }

    /** With --tls, returns the client certificate. */
    public Path certFile() {
        return Paths.get(credential("cert_file", "--tls"));
    }

    /** With --tls, returns the client certificate's private key. */
    public Path keyFile() {
        return Paths.get(credential("key_file", "--tls"));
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
        List<Map<String, Object>> calls = file().query("calls");
        return ReadyFile.map(calls, Etcd::toCall);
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

    /** Returns the URL of the live timeline page, which also works at a breakpoint. It contains the API's token. */
    public String timelineUrl() {
        return file().get("timeline_url");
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
            return ReadyFile.map(urls, URI::create);
        }

        /** Returns the URLs without their scheme, such as "127.0.0.1:41234". */
        public List<String> endpoints() {
            return ReadyFile.map(urls, url -> url.replaceFirst("^https?://", ""));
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

    /** An open watch. {@code id} is for {@link Option#watch}, and {@code rangeEnd} is "" for a single key. */
    public record Watch(int id, String key, String rangeEnd, String client, long events) {}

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

    /** A wait has timed out. To check that a program makes no such call, expect this from waitForCall. */
    public static final class TimedOutException extends IllegalStateException {
        private static final long serialVersionUID = 1;

        TimedOutException(String message) {
            super(message);
        }
    }

    /** A delay of calls. It lasts until you end it or the test finishes. */
    public final class Delay implements AutoCloseable {
        private final long id;

        Delay(long id) {
            this.id = id;
        }

        @Delay@

        /** Calls {@link #end}. */
        @Override
        public void close() {
            end();
        }
    }

    /** Errors or dropped responses. They last until they are used up, you end them or the test finishes. */
    public final class Failure implements AutoCloseable {
        private final long id;

        Failure(long id) {
            this.id = id;
        }

        @Failure@

        /** Calls {@link #end}. */
        @Override
        public void close() {
            end();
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
        Map<K, V> decoded = new LinkedHashMap<>();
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

    static Lease toLease(Map<String, Object> lease) {
        return new Lease(
                Long.parseLong((String) lease.get("id")),
                Duration.ofSeconds((Long) lease.get("ttl")),
                Duration.ofSeconds((Long) lease.get("granted_ttl")),
                ReadyFile.map(ReadyFile.<List<String>>cast(lease.get("keys")), Etcd::toText),
                (String) lease.get("client"));
    }

    static Watch toWatch(Map<String, Object> watch) {
        return new Watch(
                toInt((Long) watch.get("id")),
                toText((String) watch.get("key")),
                toText((String) watch.get("range_end")),
                (String) watch.get("client"),
                (Long) watch.get("events"));
    }
}
