package example;

import static java.util.Collections.*;
import static java.util.concurrent.TimeUnit.MINUTES;
import static org.junit.jupiter.api.Assertions.*;
import static org.junit.jupiter.api.DynamicTest.dynamicTest;

import example.rusd.*;
import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.*;
import java.util.stream.Stream;
import org.junit.jupiter.api.*;
import org.junit.jupiter.api.extension.*;
import org.junit.jupiter.api.parallel.*;

/** The JUnit 5 extension for Java 8, with RUSD_ETCD_BINARY. Some of these tests must fail or be skipped. */
class Extensions {
    @TestInstance(TestInstance.Lifecycle.PER_CLASS)
    static class SharedTest {
        @RegisterExtension static final Etcd etcd = Etcd.server();
        final String url = etcd.url();

        @Test
        void resultsBehaveLikeRecords() {
            Etcd.Call call = new Etcd.Call("KV/Put", "a", emptyMap());
            assertEquals(new Etcd.Call("KV/Put", "a", emptyMap()), call);
            assertNotEquals(new Etcd.Call("KV/Put", "b", emptyMap()), call);
            assertEquals("Call[method=KV/Put, client=a, request={}]", call.toString());
            assertEquals(etcd.address().hashCode(), etcd.address().hashCode());
            assertEquals(url, new Etcd.Address("", singletonList(url), emptyMap()).env().get("ETCDCTL_ENDPOINTS"));
        }

        @Test
        void aLargeValueArrivesWhole() {
            String value = String.join("", nCopies(100_000, "\u00fc"));
            etcd.put("large", value);
            assertEquals(Optional.of(value), etcd.get("large"));
        }

        @TestFactory
        Stream<DynamicNode> factory() {
            return Stream.of(
                    DynamicContainer.dynamicContainer("group", singleton(dynamicTest("fails", () -> {
                        etcd.put("key-of-dynamic", "value-of-dynamic");
                        fail("on purpose");
                    }))),
                    dynamicTest("is skipped", this::expectsAnotherException),
                    dynamicTest("passes", () -> assertTrue(etcd.get("key-of-dynamic").isPresent())));
        }

        @Test
        void expectsAnotherException() {
            etcd.fail("write", "no leader");
            assertThrows(IllegalStateException.class, () -> etcd.advance(Duration.ofHours(1)));
        }

        @Test
        void catchesTheSkip() {
            CompletableFuture.runAsync(() -> etcd.advance(Duration.ofHours(1))).exceptionally(error -> null).join();
        }

        @Test
        void failsBeforeTheSkip() {
            assertAll(() -> fail("on purpose"), () -> etcd.advance(Duration.ofHours(1)));
        }

        @Test
        void failsBeforeItsCleanupSkips() throws Exception {
            try (AutoCloseable cleanup = () -> etcd.advance(Duration.ofHours(1))) {
                assertNull(cleanup);
            }
        }

        @Test
        void aManualStartCannotSkip() {
            assertThrows(IllegalStateException.class, EtcdCluster.of(3, "--tls")::start);
        }
    }

    @TestInstance(TestInstance.Lifecycle.PER_CLASS)
    static class ClusterTest {
        @RegisterExtension static final Etcd etcd = EtcdCluster.of(3, "--tls");
        final String url = CompletableFuture.supplyAsync(etcd::url).join(); // wraps exceptions, as Spring does

        @Test
        void needsTlsInItsConstructor() {
            fail("must be skipped");
        }
    }

    /** The class that starts the server ends first. */
    @Execution(ExecutionMode.CONCURRENT)
    @ExtendWith(Order.class)
    abstract static class Parallel {
        @RegisterExtension static final Etcd etcd = Etcd.server();
        static final CountDownLatch firstBegan = new CountDownLatch(1);
        static final CountDownLatch secondBegan = new CountDownLatch(1);
        static final CountDownLatch firstEnded = new CountDownLatch(1);
    }

    static class Order implements BeforeAllCallback, AfterAllCallback {
        public void beforeAll(ExtensionContext context) throws Exception {
            assertTrue(context.getRequiredTestClass() == FirstTest.class || Parallel.firstBegan.await(1, MINUTES));
        }

        public void afterAll(ExtensionContext context) {
            Parallel.firstEnded.countDown();
            if (context.getRequiredTestClass() == SecondTest.class) {
                assertThrows(IllegalStateException.class, Parallel.etcd::url);
            }
        }
    }

    static class FirstTest extends Parallel {
        @Test
        void endsFirst() throws Exception {
            etcd.put("k", "v");
            firstBegan.countDown();
            assertTrue(secondBegan.await(1, MINUTES));
        }

        @AfterAll
        static void doesNotSkipTheOtherClass() {
            assertThrows(RuntimeException.class, () -> etcd.advance(Duration.ofHours(1)));
        }
    }

    static class SecondTest extends Parallel {
        @Test
        void keepsTheServer() throws Exception {
            secondBegan.countDown();
            assertTrue(firstEnded.await(1, MINUTES));
            assertEquals(Optional.of("v"), etcd.get("k"));
        }
    }

    @TestInstance(TestInstance.Lifecycle.PER_CLASS)
    @ExtendWith(StillRuns.class)
    static class ManualTest {
        @RegisterExtension static final Etcd etcd = Etcd.server();
        final String url = etcd.start().url();

        @Test
        void aManualStartOutlastsTheClass() {
            assertEquals(url, etcd.url());
        }
    }

    static class StillRuns implements AfterAllCallback {
        public void afterAll(ExtensionContext context) {
            assertEquals(Optional.empty(), ManualTest.etcd.get("k"));
        }
    }
}
