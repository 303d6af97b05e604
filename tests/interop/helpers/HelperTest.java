package example;

import static example.rusd.Option.*;
import static org.junit.jupiter.api.Assertions.*;

import example.rusd.Etcd;
import example.rusd.EtcdCluster;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.Base64;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.*;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.context.annotation.Configuration;
import org.springframework.test.context.DynamicPropertyRegistry;
import org.springframework.test.context.DynamicPropertySource;
import org.springframework.test.context.junit.jupiter.SpringJUnitConfig;

/** Uses each kind of argument and result of the Java helper. The tests whose names begin with "fails" must fail. */
class HelperTest {
    @RegisterExtension final Etcd etcd = Etcd.server("--frozen-time");

    static CompletableFuture<String> post(String url, String body) {
        var request = HttpRequest.newBuilder(URI.create(url)).POST(HttpRequest.BodyPublishers.ofString(body)).build();
        var client = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();
        return client.sendAsync(request, HttpResponse.BodyHandlers.ofString()).thenApply(HttpResponse::body);
    }

    static CompletableFuture<String> put(String url, String key) {
        return post(url + "/v3/kv/put", "{\"key\": \"" + Base64.getEncoder().encodeToString(key.getBytes()) + "\"}");
    }

    @Test
    void faultsHoldsAndOutages() {
        var worker = etcd.addressFor("a \"worker\" \\ ü");
        var failure = etcd.fail("write", "no leader", client(worker), prefix("jobs/"), always());
        assertTrue(put(etcd.url(), "jobs/1").join().contains("header"));
        assertTrue(put(worker.url(), "jobs/1").join().contains("no leader"));
        assertEquals(new Etcd.Call("KV/Put", worker.name(), Map.of("key", "am9icy8x")), etcd.waitForCall(client(worker), unserved()));
        assertEquals(1, etcd.callsMatching("write", skip(1)).size());
        failure.close();
        assertTrue(put(worker.url(), "jobs/1").join().contains("header"));
        try (var hold = etcd.hold("KV/Put")) {
            put(etcd.url(), "held");
            assertEquals("KV/Put", hold.await(timeout(Duration.ofMinutes(1))).method());
            assertEquals(Optional.empty(), etcd.get("held"));
        }
        assertEquals(Optional.of(""), etcd.get("held"));
        post(worker.url() + "/v3/watch", "{\"create_request\": {\"key\": \"YQ==\", \"range_end\": \"w7w=\"}}");
        etcd.waitForCall("Watch/Watch");
        var found = etcd.watches(key("b"), client(worker)).get(0);
        assertEquals(new Etcd.Watch(found.id(), "a", "ü", worker.name(), 0), found);
        assertEquals(1, etcd.breakWatches(watch(found.id())));
        try (var outage = etcd.outage("no leader")) {
            assertTrue(put(etcd.url(), "k").join().contains("no leader"));
        }
        assertFalse(etcd.timelineEntries().isEmpty());
        assertThrows(Etcd.TimedOutException.class, () -> etcd.waitForCall("KV/Compact", timeout(Duration.ZERO)));
        var refusal = assertThrows(IllegalStateException.class, () -> etcd.delay("write", Duration.ZERO, applied()));
        assertTrue(refusal.getMessage().contains("there is no argument 'applied'"));
    }

    @Test
    void keysLeasesAndCheckpoints() {
        var empty = etcd.checkpoint();
        byte[] binary = {-1};
        post(etcd.url() + "/v3/lease/grant", "{\"ID\": \"" + Long.MAX_VALUE + "\", \"TTL\": 60}").join();
        assertEquals(2, etcd.put("ü\n", "text", lease(Long.MAX_VALUE)));
        etcd.put(binary, binary);
        etcd.advance(Duration.ofMillis(1500));
        var lease = new Etcd.Lease(Long.MAX_VALUE, Duration.ofSeconds(58), Duration.ofMinutes(1), List.of("ü\n"), "");
        assertEquals(List.of(lease), etcd.leases(key("ü\n")));
        assertEquals(Map.of("ü\n", "text"), etcd.items("ü"));
        etcd.restore(empty, exclude(binary));
        assertArrayEquals(binary, etcd.items(new byte[0]).get(ByteBuffer.wrap(binary)));
        assertEquals(1, etcd.delete(prefix("")));
    }

    @Test
    void aClusterChangesItsMembers() {
        var cluster = EtcdCluster.of(2, "--heartbeat-interval=20", "--election-timeout=200").start();
        assertEquals(2, cluster.moveLeader(cluster.addMember()));
        cluster.removeMember(0);
        assertEquals(List.of(cluster.member(1).url(), cluster.member(2).url()), cluster.urls());
        assertEquals(cluster.timelineUrl(), cluster.member(2).timelineUrl());
        cluster.member(1).fail("write", "too many requests");
        assertEquals(1, cluster.unmet().size());
        cluster.restart(1);
        cluster.stop();
        assertThrows(IllegalStateException.class, cluster::url);
    }

    @Test
    void failsOnPurpose() {
        etcd.put("key-of-failed", "value-of-failed");
        fail("on purpose");
    }

    @Test
    @Timeout(1)
    void failsByItsTimeout() {
        etcd.waitForCall(timeout(Duration.ofHours(1)));
    }

    @Test
    void failsByAnUnmetFault() {
        etcd.fail("write", "no leader", key("key-of-unmet"));
    }

    @Test
    void isSkippedWithAnUnmetFault() {
        etcd.fail("write", "no leader", key("key-of-skipped"));
        Assumptions.abort();
    }

    @SpringJUnitConfig
    @TestInstance(TestInstance.Lifecycle.PER_CLASS)
    static class PerClassTest {
        @RegisterExtension static final Etcd etcd = Etcd.server();
        @Value("${etcd.url}") String url;

        @Configuration(proxyBeanMethods = false)
        static class Empty {}

        @DynamicPropertySource
        static void properties(DynamicPropertyRegistry registry) {
            registry.add("etcd.url", etcd::url);
        }

        @Test
        void springHasTheAddress() {
            assertEquals(etcd.url(), url);
        }
    }

    @TestMethodOrder(MethodOrderer.MethodName.class)
    static class SharedTest {
        @RegisterExtension static final Etcd etcd = Etcd.server("--auth");

        @Test
        void first() {
            etcd.put("k", etcd.user());
            put(etcd.url(), "k").join(); // An outage needs an address that is in use.
            etcd.outage("down");
        }

        @Test
        void second() {
            assertEquals(Optional.of("root"), etcd.get("k"));
        }

        @Nested
        class Inner {
            @Test
            void third() {
                assertEquals(Optional.of("root"), etcd.get("k"));
            }
        }
    }
}
