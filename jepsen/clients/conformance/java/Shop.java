import anabranch.client.AppendOptions;
import anabranch.client.Batch;
import anabranch.client.Client;
import anabranch.client.Event;
import anabranch.client.NewEvent;
import anabranch.client.Read;
import com.google.gson.JsonParser;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;

/** A shop with carts, orders and a read model. With fallback regions in its client, it survives the loss of its own. */
final class Shop {
    /** A second region holds each write before the customer gets an answer. */
    private static final AppendOptions SAFELY = AppendOptions.defaults().regions(2, Duration.ofSeconds(60));

    private final Client client;
    private final List<List<Object>> sales = new CopyOnWriteArrayList<>();
    private final CompletableFuture<Void> projection;

    Shop(Client client) {
        this.client = client;
        client.define("{\"category\": \"cart\", \"version\": 1, \"fields\": {\"items\": \"pn-counter\"}}");
        projection = CompletableFuture.runAsync(this::project, work -> new Thread(work).start());
    }

    void add(String customer, int items) {
        String increment = "{\"field\": \"items\", \"do\": \"increment\", \"by\": " + items + "}";
        client.operate("cart-" + customer, List.of(increment), SAFELY);
    }

    /** Orders the cart. Returns false if it was ordered before. */
    boolean order(String customer) {
        NewEvent placed = NewEvent.json("order-" + customer, "Placed", client.aggregate("cart-" + customer).json());
        return client.update(Read.stream(placed.stream()), SAFELY.expectElsewhere(),
                history -> history.isEmpty() ? List.of(placed) : List.of()).isPresent();
    }

    List<List<Object>> report() {
        if (projection.isDone()) {
            projection.join();
        }
        return sales;
    }

    private void project() {
        for (Batch batch : client.follow(Read.category("order"))) {
            for (Event each : batch.events()) {
                sales.add(List.of(each.stream(), JsonParser.parseString(each.json()).getAsJsonObject().get("items")));
            }
        }
    }
}
