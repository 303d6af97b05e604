package example;

import static org.junit.Assert.*;

import example.rusd.*;
import java.io.File;
import java.time.Duration;
import java.util.Optional;
import org.junit.*;
import org.junit.runner.Description;
import org.junit.runners.MethodSorters;
import org.junit.runners.model.Statement;

/** The JUnit 4 rule, with RUSD_ETCD_BINARY. Some of these tests must fail or be skipped. */
public class Rules {
    @FixMethodOrder(MethodSorters.NAME_ASCENDING)
    public static class SharedTest {
        @ClassRule @Rule public static final Etcd etcd = Etcd.server();

        @Test
        public void aFailure() {
            etcd.put("key-of-failed", "v");
            fail("on purpose");
        }

        @Test
        public void anUnmetFault() {
            etcd.fail("write", "no leader");
        }

        @Test(timeout = 60_000)
        public void needsTheClock() {
            etcd.fail("write", "no leader");
            etcd.advance(Duration.ofHours(1));
        }

        @Test
        public void seesTheKeysButNotTheFaults() {
            assertEquals(Optional.of("v"), etcd.get("key-of-failed"));
        }
    }

    public static class OwnServerTest {
        private static Etcd used;
        @Rule public final Etcd etcd = Etcd.server();

        @Test
        public void hasANewServer() {
            used = etcd;
            assertEquals(2, etcd.put("k", "v"));
        }

        @AfterClass
        public static void theServerHasStopped() {
            assertThrows(IllegalStateException.class, used::url);
        }
    }

    public static class OnlyClassRuleTest {
        @ClassRule public static final Etcd etcd = Etcd.server();

        @Test
        public void anUnmetFaultOfTheClass() {
            etcd.fail("write", "no leader");
        }
    }

    public static class ClusterTest {
        @Rule public final Etcd etcd = EtcdCluster.of(3, "--tls");

        @Test
        public void needsTls() {
            fail("must be skipped");
        }
    }

    /** Runs alone, because it changes the environment as some test libraries do. */
    public static class ChangedVariable {
        @Test
        @SuppressWarnings("unchecked")
        public void reachesTheServer() throws Throwable {
            Statement empty = new Statement() {
                @Override
                public void evaluate() {}
            };
            Description test = Description.createTestDescription(ChangedVariable.class, "test");
            Etcd.server().apply(empty, test).evaluate();

            java.lang.reflect.Field wrapped = System.getenv().getClass().getDeclaredField("m");
            wrapped.setAccessible(true);
            ((java.util.Map<String, String>) wrapped.get(System.getenv())).put("RUSD_MAX_CALLS", "wrong");
            Exception error = assertThrows(Exception.class, () -> Etcd.server().apply(empty, test).evaluate());
            assertTrue(error.getMessage(), error.getMessage().contains("RUSD_MAX_CALLS must be"));
        }
    }

    /** Runs alone, with a rusd that creates the file "launched" and is too old. */
    public static class FirstUse {
        @Test
        public void launchesEarlyAndRefusesAnOldRusd() {
            Statement timed = Etcd.server().apply(null, Description.createTestDescription(FirstUse.class, "test"));
            assertTrue(new File("launched").exists());
            assertTrue(assertThrows(IllegalStateException.class, timed::evaluate).getMessage().contains("too old"));
        }
    }
}
