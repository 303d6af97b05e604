import io.etcd.jetcd.*;
import io.etcd.jetcd.lease.LeaseKeepAliveResponse;
import io.grpc.stub.StreamObserver;
import java.util.concurrent.*;

/** Prints each error that jetcd passes on. See visibility.py. */
public class Probe {
  public static void main(String[] args) throws Exception {
    ClientBuilder builder = Client.builder().endpoints(System.getenv("ETCDCTL_ENDPOINTS").split(","));
    String login = System.getenv("ETCDCTL_USER");
    if (login != null) {
      builder.user(bytes(login.split(":", 2)[0])).password(bytes(login.split(":", 2)[1]));
    }
    Client client = builder.build();
    long lease = client.getLeaseClient().grant(10).get().getID();
    client.getLeaseClient().keepAlive(lease, new StreamObserver<LeaseKeepAliveResponse>() {
      public void onNext(LeaseKeepAliveResponse response) {}
      public void onError(Throwable error) { report("lease", error); }
      public void onCompleted() { report("lease", "ended"); }
    });
    client.getWatchClient().watch(bytes("watched"), response -> {}, error -> report("watch", error));
    while (true) {
      await("read", client.getKVClient().get(bytes("key")));
      await("write", client.getKVClient().put(bytes("key"), bytes("1")));
      Thread.sleep(1000);
    }
  }

  static void await(String what, Future<?> call) {
    try {
      call.get(5, TimeUnit.SECONDS);
    } catch (Exception error) {
      report(what, error);
    }
  }

  static void report(String what, Object error) {
    System.out.println("error in " + what + " " + error);
  }

  static ByteSequence bytes(String text) {
    return ByteSequence.from(text.getBytes());
  }
}
