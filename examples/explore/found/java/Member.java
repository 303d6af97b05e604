import com.google.protobuf.ByteString;
import com.ibm.etcd.client.EtcdClient;
import com.ibm.etcd.client.utils.PersistentLeaseKey;
import com.ibm.etcd.client.utils.RangeCache;

/** Registers an instance with IBM's etcd-java, and follows the keys under config/. */
public class Member {
    public static void main(String[] arguments) throws Exception {
        var client = EtcdClient.forEndpoints(System.getenv("ETCDCTL_ENDPOINTS"))
                .withPlainText().withSessionTimeoutSecs(6).build();
        new RangeCache(client, ByteString.copyFromUtf8("config/")).start().get();
        new PersistentLeaseKey(client, ByteString.copyFromUtf8("svc/1"), ByteString.copyFromUtf8("A"), null)
                .startWithFuture().get();
        Thread.currentThread().join();
    }
}
