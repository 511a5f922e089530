import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.FileInputStream;
import java.io.IOException;
import java.net.http.HttpClient;
import java.security.GeneralSecurityException;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import java.util.Base64;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.FutureTask;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;
import org.openapitools.client.ApiClient;
import org.openapitools.client.ApiException;
import org.openapitools.client.api.DefaultApi;
import org.openapitools.client.api.DefaultApi.APIAppendRequest;
import org.openapitools.client.api.DefaultApi.APIGetAggregateRequest;
import org.openapitools.client.api.DefaultApi.APIReadStreamRequest;
import org.openapitools.client.model.Ack;
import org.openapitools.client.model.Append;
import org.openapitools.client.model.Definition;
import org.openapitools.client.model.Error;
import org.openapitools.client.model.EventToAppend;
import org.openapitools.client.model.ExpectedRevision;
import org.openapitools.client.model.Fetch;
import org.openapitools.client.model.GroupSettings;
import org.openapitools.client.model.Operation;
import org.openapitools.client.model.Operations;

/** Uses a client that OpenAPI Generator has generated. ../check.py runs it. */
final class Main {
    private static final ObjectMapper JSON = ApiClient.createDefaultObjectMapper();

    private Main() {}

    public static void main(String[] arguments) throws Exception {
        var store = connect();
        var cursor = appendAndRead(store);
        poll(store, cursor);
        operate(store);
        consume(store);
    }

    private static SSLContext trusting(String ca) throws GeneralSecurityException, IOException {
        var roots = KeyStore.getInstance(KeyStore.getDefaultType());
        roots.load(null, null);
        try (var file = new FileInputStream(ca)) {
            roots.setCertificateEntry("ca", CertificateFactory.getInstance("X.509").generateCertificate(file));
        }
        var trust = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
        trust.init(roots);
        var tls = SSLContext.getInstance("TLS");
        tls.init(null, trust.getTrustManagers(), null);
        return tls;
    }

    private static DefaultApi connect() throws GeneralSecurityException, IOException {
        var login = Base64.getEncoder().encodeToString(("admin:" + System.getenv("PASSWORD")).getBytes(UTF_8));
        var http = HttpClient.newBuilder().sslContext(trusting(System.getenv("CA")));
        var client = new ApiClient(http, JSON, "https://" + System.getenv("ADDRESS"));
        return new DefaultApi(client.setRequestInterceptor(request -> request.header("Authorization", "Basic " + login)));
    }

    /** Returns the cursor of the read. */
    private static String appendAndRead(DefaultApi store) throws ApiException, IOException {
        var placed = new Append().expectedRevision(new ExpectedRevision("no_stream"))
            .addEventsItem(new EventToAppend().type("Placed").data(Map.of("euros", 19)));
        var request = APIAppendRequest.newBuilder().stream("order-1").append(placed);
        var appended = store.append(request.idempotencyKey(UUID.randomUUID().toString()).build());
        System.out.println("appended revision " + appended.getRevision());

        try {
            store.append(request.idempotencyKey(UUID.randomUUID().toString()).build());
        } catch (ApiException failure) {
            var refusal = JSON.readValue(failure.getResponseBody(), Error.class);
            if (refusal.getError().equals("wrong_revision")) {
                System.out.println("refused at revision " + refusal.getRevision());
            }
        }

        var read = APIReadStreamRequest.newBuilder().stream("order-1").anabranchLinearizable(true);
        var page = store.readStream(read.build());
        for (var event : page.getEvents()) {
            System.out.println("read " + event.getType() + " " + JSON.writeValueAsString(event.getData()));
        }
        return page.getCursor();
    }

    private static void poll(DefaultApi store, String cursor) throws Exception {
        var appended = new FutureTask<>(() -> {
            Thread.sleep(500);
            var paid = new Append().expectedRevision(new ExpectedRevision(0L))
                .addEventsItem(new EventToAppend().type("Paid").dataHex("00ff"));
            return store.append(APIAppendRequest.newBuilder().stream("order-1").append(paid).build());
        });
        new Thread(appended).start();
        var read = APIReadStreamRequest.newBuilder().stream("order-1").cursor(cursor).pollMs(30_000);
        var page = store.readStream(read.build());
        System.out.println("appended revision " + appended.get().getRevision());
        for (var event : page.getEvents()) {
            System.out.println("polled " + event.getType() + " " + event.getDataHex());
        }
    }

    private static void operate(DefaultApi store) throws ApiException, IOException {
        var definition = new Definition().category("cart").version(1L).fields(Map.of("items", "pn-counter"));
        var defined = store.define(definition, null, null, null, null);
        var operations = new Operations().addOperationsItem(new Operation().field("items")._do("increment").by(3));
        var changed = store.changeAggregate("cart-1", operations, null, defined.getSessionToken(), 30_000, null);
        var get = APIGetAggregateRequest.newBuilder().stream("cart-1").sessionToken(changed.getSessionToken());
        var cart = store.getAggregate(get.waitMs(30_000).build());
        System.out.println("aggregate " + JSON.writeValueAsString(cart.getValue()));
    }

    private static void consume(DefaultApi store) throws ApiException {
        var token = store.createGroup("billing", new GroupSettings().category("order"), null, null).getSessionToken();
        for (int left = 2; left > 0;) {
            for (var delivery : store.fetch("billing", new Fetch().member("worker-1"), token, null).getDeliveries()) {
                var done = new Ack().addReceiptsItem(delivery.getReceipt());
                token = store.acknowledge("billing", done, null, null).getSessionToken();
                System.out.println("acknowledged " + delivery.getEvent().getType());
                left--;
            }
        }
        System.out.println("lag " + store.describeGroup("billing", token, null, null).getLagEvents());
    }
}
