package example;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.google.gson.JsonObject;
import com.google.gson.JsonParser;
import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.options.PutOption;
import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse.BodyHandlers;
import java.util.concurrent.ExecutionException;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** Shows how the tests of a Java program steer the etcd that they use. */
class GreetingsTest {
    private Process etcd;
    private JsonObject ready;
    private Client client;

    @BeforeEach
    void startEtcd() throws IOException {
        etcd = new ProcessBuilder("rusd", "--data-dir=:memory:", "--log-level=error", "--ready-file=-",
                "--listen-client-urls=http://127.0.0.1:0", "--listen-peer-urls=http://127.0.0.1:0",
                "--control=127.0.0.1:0").redirectError(ProcessBuilder.Redirect.INHERIT).start();
        ready = JsonParser.parseString(etcd.inputReader().readLine()).getAsJsonObject();
        client = Client.builder().endpoints(ready.get("client_urls").getAsString()).build();
    }

    @AfterEach
    void stopEtcd() {
        if (client != null) {
            client.close();
        }
        etcd.destroyForcibly();
    }

    /** Sends one of the commands in docs/testing/other-languages.md, for example "fail". */
    private void control(String command, String arguments) throws Exception {
        var request = HttpRequest.newBuilder(URI.create(ready.get("control_url").getAsString() + "/" + command))
                .header("Authorization", "Bearer " + ready.get("control_token").getAsString())
                .POST(BodyPublishers.ofString(arguments)).build();
        var response = HttpClient.newHttpClient().send(request, BodyHandlers.ofString());
        assertEquals(200, response.statusCode(), response.body());
    }

    @Test
    void aWriteCanBeAppliedAlthoughItFails() throws Exception {
        control("fail", """
                {"method": "KV/Put", "error": "request timed out", "applied": true}""");
        var write = client.getKVClient().put(bytes("greeting"), bytes("hello"));
        var error = assertThrows(ExecutionException.class, write::get);
        assertEquals("UNAVAILABLE: etcdserver: request timed out", error.getCause().getMessage());
        assertEquals(1, client.getKVClient().get(bytes("greeting")).get().getCount());
    }

    @Test
    void aLeaseExpiresAfterAnHour() throws Exception {
        var lease = client.getLeaseClient().grant(3600).get().getID();
        var options = PutOption.builder().withLeaseId(lease).build();
        client.getKVClient().put(bytes("jobs/1"), bytes("worker 1"), options).get();
        control("advance", """
                {"seconds": 3600}""");
        assertEquals(0, client.getKVClient().get(bytes("jobs/1")).get().getCount());
    }

    private static ByteSequence bytes(String text) {
        return ByteSequence.from(text, UTF_8);
    }
}
