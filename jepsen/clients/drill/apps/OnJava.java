import anabranch.client.AnabranchException;
import anabranch.client.AppendOptions;
import anabranch.client.Batch;
import anabranch.client.Client;
import anabranch.client.ClientBuilder;
import anabranch.client.ConflictException;
import anabranch.client.Delivery;
import anabranch.client.Dot;
import anabranch.client.Event;
import anabranch.client.GivenUp;
import anabranch.client.GroupOptions;
import anabranch.client.GroupRefusedException;
import anabranch.client.NewEvent;
import anabranch.client.Outcome;
import anabranch.client.Read;
import anabranch.client.UnavailableException;
import anabranch.client.UnknownOutcomeException;
import anabranch.client.WriteLostException;
import com.google.gson.Gson;
import com.google.gson.annotations.SerializedName;
import com.google.protobuf.ByteString;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;
import java.time.Duration;
import java.time.LocalTime;
import java.util.ArrayList;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;

/** The shop and the bank on the Java client. */
public final class OnJava {
    private static final Gson JSON = new Gson();
    private static final Map<String, String> OUTPUTS = Map.of("billing", "invoice", "shipping", "parcel");
    private static final String LEDGER = "javaledger-1";

    private final Settings settings;
    private final Client client;
    /** Visitors have a session of their own, which holds no order. */
    private final Client visitor;

    record Region(String name, int api) {}

    record Settings(List<Region> regions, String ca, String user, String password, String model, List<String> groups) {}

    record Request(@SerializedName("do") String wish, String id, int amount, int from, int to) {}

    record Sale(String id, int amount) {}

    record Transfer(String id, int amount, int from, int to, int[] balances) {}

    record Row(String id, int amount, String region, String incarnation, int shard, long seq) {
        Dot dot() {
            return new Dot(region, ByteString.fromHex(incarnation), shard, seq);
        }
    }

    record Model(List<Row> rows, String cursor) {}

    private OnJava(Settings settings) {
        this.settings = settings;
        client = connect();
        visitor = connect();
    }

    public static void main(String[] arguments) throws IOException {
        var app = new OnJava(JSON.fromJson(arguments[0], Settings.class));
        start("projection", app::project);
        app.settings.groups.forEach(group -> start(group, () -> app.work(group)));
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            Request request = JSON.fromJson(line, Request.class);
            start(request.id, () -> {
                System.out.println(JSON.toJson(app.answer(request)));
                return null;
            });
        }
        System.exit(0);
    }

    /** Starts a thread. An error in it ends the program. */
    private static void start(String name, Callable<?> work) {
        new Thread(() -> {
            try {
                work.call();
            } catch (Exception error) {
                crash(error);
            }
        }, name).start();
    }

    private static void crash(Exception error) {
        error.printStackTrace();
        Runtime.getRuntime().halt(1);
    }

    private static void note(AnabranchException error) {
        System.err.println(LocalTime.now() + " " + Thread.currentThread().getName() + " " + error);
    }

    private Client connect() {
        Region own = settings.regions.get(0);
        ClientBuilder builder = Client.builder().region(own.name, "https://localhost:" + own.api)
                .trust(Path.of(settings.ca)).password(settings.user, settings.password);
        settings.regions.stream().skip(1).forEach(it -> builder.fallbackRegion(it.name, "https://localhost:" + it.api));
        return builder.build();
    }

    private void handle(AnabranchException error) {
        note(error);
        if (error instanceof WriteLostException) {
            try {
                client.giveUp(ByteString.EMPTY);
            } catch (UnavailableException later) {
                note(later);
            }
        }
    }

    private Map<String, String> answer(Request request) {
        try {
            String region = switch (request.wish) {
                case "order" -> client.append(NewEvent.json("javaorder-" + request.id, "Placed", sale(request))).region();
                case "transfer" -> transfer(request);
                default -> browse();
            };
            return Map.of("id", request.id, "outcome", "done", "region", region);
        } catch (UnavailableException | ConflictException | WriteLostException | UnknownOutcomeException error) {
            handle(error);
            return Map.of("id", request.id, "outcome", error instanceof UnknownOutcomeException ? "unknown" : "refused");
        }
    }

    private static String sale(Request request) {
        return JSON.toJson(new Sale(request.id, request.amount));
    }

    private String transfer(Request request) {
        return client.update(Read.stream(LEDGER), AppendOptions.defaults().expectElsewhere(), history -> {
            // A recovered transfer was decided on other balances, so it does not count.
            int[] balances = history.stream().filter(each -> !each.metadata().containsKey("recovered-from"))
                    .reduce((earlier, later) -> later).map(last -> JSON.fromJson(last.json(), Transfer.class).balances)
                    .orElse(new int[] {1000, 1000, 1000, 1000});
            balances[request.from] -= request.amount;
            balances[request.to] += request.amount;
            var booked = new Transfer(request.id, request.amount, request.from, request.to, balances);
            NewEvent notice = NewEvent.json("javaledgernotice-1", "Noticed", sale(request))
                    .scheduleAfter(request.id, Duration.ofSeconds(request.amount));
            return List.of(NewEvent.json(LEDGER, "Transferred", JSON.toJson(booked)), notice);
        }).orElseThrow().region();
    }

    private String browse() {
        if (visitor.load(Read.stream("product-1")).events().isEmpty()) {
            throw new IllegalStateException("the product is missing");
        }
        return "";
    }

    private Void work(String group) throws InterruptedException {
        while (true) {
            try {
                client.createGroup("java" + group, GroupOptions.defaults().category("javaorder").types("Placed"));
                client.consume("java" + group, delivery -> issue(group, delivery)).await();
            } catch (UnavailableException | WriteLostException | UnknownOutcomeException error) {
                handle(error);
                Thread.sleep(500);
            }
        }
    }

    private Outcome issue(String group, Delivery delivery) {
        try {
            String placed = delivery.event().json();
            String stream = "java" + OUTPUTS.get(group) + "-" + JSON.fromJson(placed, Sale.class).id;
            client.append(List.of(NewEvent.json(stream, "Issued", placed)), AppendOptions.defaults().done(delivery));
        } catch (UnavailableException | GroupRefusedException | WriteLostException | UnknownOutcomeException error) {
            handle(error);
            throw error;
        } catch (RuntimeException error) {
            crash(error);
        }
        return Outcome.done();
    }

    private Void project() throws IOException {
        Path file = Path.of(settings.model);
        Model saved = Files.exists(file) ? JSON.fromJson(Files.readString(file), Model.class) : new Model(List.of(), "");
        List<Row> rows = new ArrayList<>(saved.rows);
        ByteString cursor = ByteString.fromHex(saved.cursor);
        while (true) {
            try {
                for (Batch batch : client.follow(Read.category("javaorder").after(cursor))) {
                    batch.events().forEach(each -> rows.add(row(each)));
                    cursor = save(rows, batch.cursor());
                }
            } catch (WriteLostException error) {
                note(error);
                try {
                    GivenUp rest = client.giveUp(cursor);
                    rows.removeIf(row -> rest.lost().stream().anyMatch(lost -> lost.contains(row.dot())));
                    cursor = save(rows, rest.cursor());
                } catch (UnavailableException later) {
                    note(later);
                }
            }
        }
    }

    private static Row row(Event event) {
        Sale sale = JSON.fromJson(event.json(), Sale.class);
        Dot dot = event.dot();
        return new Row(sale.id, sale.amount, dot.region(), hex(dot.incarnation()), dot.shard(), dot.seq());
    }

    /** Stores the rows and the cursor in one step, and returns the cursor. */
    private ByteString save(List<Row> rows, ByteString cursor) throws IOException {
        Path next = Files.writeString(Path.of(settings.model + ".new"), JSON.toJson(new Model(rows, hex(cursor))));
        Files.move(next, Path.of(settings.model), StandardCopyOption.ATOMIC_MOVE);
        return cursor;
    }

    private static String hex(ByteString bytes) {
        return HexFormat.of().formatHex(bytes.toByteArray());
    }
}
