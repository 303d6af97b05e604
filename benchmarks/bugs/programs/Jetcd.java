import io.etcd.jetcd.*;
import io.etcd.jetcd.common.exception.CompactedException;
import io.etcd.jetcd.lease.LeaseKeepAliveResponse;
import io.etcd.jetcd.op.*;
import io.etcd.jetcd.options.*;
import io.grpc.stub.StreamObserver;

/** Small uses of jetcd. The argument chooses one. On an error it ends, for a supervisor to start it again. */
public class Jetcd {
  static Client client;

  public static void main(String[] args) {
    ClientBuilder builder = Client.builder().endpoints(System.getenv("ETCDCTL_ENDPOINTS").split(","));
    String login = System.getenv("ETCDCTL_USER");
    if (login != null) {
      builder.user(bytes(login.split(":", 2)[0])).password(bytes(login.split(":", 2)[1]));
    }
    client = builder.build();
    try {
      switch (args[0]) {
        case "count" -> count();
        case "register" -> register();
        case "heartbeat" -> heartbeat();
        case "follow" -> follow();
        case "leader" -> leader();
        default -> throw new IllegalArgumentException(args[0]);
      }
      System.exit(0);
    } catch (Exception error) {
      fail(error);
    }
  }

  /** Adds one to a counter by compare-and-swap. It repeats only if the comparison has failed. */
  static void count() throws Exception {
    KV kv = client.getKVClient();
    while (true) {
      KeyValue old = kv.get(bytes("n")).get().getKvs().get(0);
      int next = Integer.parseInt(new String(old.getValue().getBytes())) + 1;
      Cmp unchanged = new Cmp(bytes("n"), Cmp.Op.EQUAL, CmpTarget.modRevision(old.getModRevision()));
      Op put = Op.put(bytes("n"), bytes("" + next), PutOption.DEFAULT);
      if (kv.txn().If(unchanged).Then(put).commit().get().isSucceeded()) {
        return;
      }
    }
  }

  /** Keeps a key under a lease that the library renews. */
  static void register() throws Exception {
    client.getLeaseClient().keepAlive(announce(), new StreamObserver<LeaseKeepAliveResponse>() {
      public void onNext(LeaseKeepAliveResponse response) {}

      public void onError(Throwable error) {
        fail(error);
      }

      public void onCompleted() {
        fail(new IllegalStateException("the renewals have ended"));
      }
    });
    Thread.sleep(Long.MAX_VALUE);
  }

  /** Keeps a key under a lease that it renews itself. */
  static void heartbeat() throws Exception {
    long lease = announce();
    while (true) {
      Thread.sleep(1000);
      client.getLeaseClient().keepAliveOnce(lease).get();
    }
  }

  /** Prints the settings and their changes. The library resumes the watch, unless its history is gone. */
  static void follow() throws Exception {
    ByteSequence key = bytes("config/colour");
    var setting = client.getKVClient().get(key).get();
    System.out.println(setting);
    WatchOption next = WatchOption.newBuilder().withRevision(setting.getHeader().getRevision() + 1).build();
    client.getWatchClient().watch(key, next, Watch.listener(System.out::println, error -> {
      if (error instanceof CompactedException) {
        fail(error);
      }
      System.out.println(error);
    }, () -> fail(new IllegalStateException("the watch has ended"))));
    Thread.sleep(Long.MAX_VALUE);
  }

  /** Prints the leader of an election once a second, and goes on after errors. */
  static void leader() throws Exception {
    while (true) {
      try {
        System.out.println(client.getElectionClient().leader(bytes("job")).get());
      } catch (java.util.concurrent.ExecutionException error) {
        System.out.println(error);
      }
      Thread.sleep(1000);
    }
  }

  static long announce() throws Exception {
    long lease = client.getLeaseClient().grant(5).get().getID();
    PutOption leased = PutOption.newBuilder().withLeaseId(lease).build();
    client.getKVClient().put(bytes("nodes/1"), bytes("up"), leased).get();
    return lease;
  }

  static ByteSequence bytes(String text) {
    return ByteSequence.from(text.getBytes());
  }

  static void fail(Throwable error) {
    System.out.println(error);
    System.exit(1);
  }
}
