import anabranch.client.AppendOptions;
import anabranch.client.Appended;
import anabranch.client.Client;
import anabranch.client.ConflictException;
import anabranch.client.Event;
import anabranch.client.NewEvent;
import anabranch.client.Read;
import anabranch.client.RegionsShortException;
import anabranch.client.UnavailableException;
import anabranch.client.UnknownOutcomeException;
import java.io.IOException;
import java.lang.ProcessBuilder.Redirect;
import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.UUID;
import java.util.stream.Stream;

/**
 * Appends each event exactly once, despite other writers, restarts and partitions.
 *
 * <p>This is the code of docs/develop/appending.md. It needs a new `anabranch dev --regions 3`, and the variables that
 * this command prints.
 */
public final class Appending {
    private Appending() {}

    public static void main(String[] arguments) throws IOException, InterruptedException {
        Client client = Client.builder().region("eu", System.getenv("EU")).build();
        try (client) {
            appendBatch(client);
            expectRevision(client);
            readDecideAppend(client);
            repeatAfterRestart(client);
            waitForMoreRegions(client);
            retryUnknownOutcome(client);
            appendDuringPartition(client);
        }
    }

    private static void appendBatch(Client client) {
        Appended appended = client.append(
                NewEvent.json("order-7", "Placed", "{\"total\": 30}"),
                NewEvent.json("order-7", "Confirmed", "{}"),
                NewEvent.json("invoice-7", "Issued", "{\"total\": 30}"));
        System.out.println("order-7 is at revision " + appended.revisions().get("order-7"));
    }

    private static void expectRevision(Client client) throws IOException, InterruptedException {
        cli("homes", "declare", "order", "eu", "--wait");
        try {
            var cancelled = List.of(NewEvent.json("order-7", "Cancelled", "{}"));
            client.append(cancelled, AppendOptions.defaults().expectRevision("order-7", 0));
        } catch (ConflictException conflict) {
            System.out.println("order-7 has changed, and nothing was written");
        }
    }

    private static void readDecideAppend(Client client) {
        for (int round = 0; round < 2; round++) {
            Optional<Appended> shipped = client.update("order-7", history -> {
                boolean isShipped = history.stream().anyMatch(each -> each.type().equals("Shipped"));
                return isShipped ? List.of() : List.of(NewEvent.json("order-7", "Shipped", "{}"));
            });
            System.out.println(shipped.isPresent() ? "shipped" : "nothing to do");
        }
    }

    private static void repeatAfterRestart(Client client) {
        List<NewEvent> outbox = Stream.of(1, 2, 3) // each id is stored with its row
                .map(row -> NewEvent.json("outbox-7", "Sent", "{}").withId(new UUID(0, row)))
                .toList();
        client.append(outbox.subList(0, 2), AppendOptions.defaults()); // before the crash
        client.append(outbox, AppendOptions.defaults()); // after the restart
        System.out.println("rows: " + client.load(Read.stream("outbox-7")).events().size());
    }

    private static void waitForMoreRegions(Client client) {
        var refund = List.of(NewEvent.json("order-7", "Refunded", "{}"));
        client.append(refund, AppendOptions.defaults().regions(2, Duration.ofSeconds(5)));
        System.out.println("the refund survives the loss of a region");
    }

    private static void retryUnknownOutcome(Client client) {
        NewEvent receipt = NewEvent.json("receipt-7", "Sent", "{}");
        try {
            client.append(List.of(receipt), AppendOptions.defaults().timeout(Duration.ofMillis(1)));
        } catch (UnavailableException unavailable) {
            client.append(receipt); // nothing was written
        } catch (UnknownOutcomeException unknown) {
            client.retry(unknown.retryKey().orElseThrow(() -> unknown));
        }
        System.out.println("receipts: " + client.load(Read.stream("receipt-7")).events().size());
    }

    private static void appendDuringPartition(Client client) throws IOException, InterruptedException {
        cli("conflicts", "policy", "coupon", "keep-all");
        cli("dev", "cut", "asia");
        var redeemed = List.of(NewEvent.json("coupon-7", "Redeemed", "{}"));
        var isNew = AppendOptions.defaults().expectNoStream("coupon-7");
        client.append(redeemed, isNew);
        try (Client asia = Client.builder().region("asia", System.getenv("ASIA")).build()) {
            asia.append(redeemed, isNew.regions(2, Duration.ofMillis(500)));
        } catch (RegionsShortException tooFew) {
            System.out.println("written, in " + tooFew.appended().regions() + " region so far");
        }
        cli("dev", "heal");
        cli("verify", "--wait", "60");
        for (Event each : client.read(Read.stream("coupon-7"))) {
            System.out.println(each.type() + " in " + each.dot().region());
        }
    }

    /** Runs a command of `anabranch`. Only this guide needs it. */
    private static void cli(String... words) throws IOException, InterruptedException {
        List<String> command = Stream.concat(Stream.of("anabranch"), Stream.of(words)).toList();
        var builder = new ProcessBuilder(command).redirectOutput(Redirect.DISCARD).redirectError(Redirect.INHERIT);
        if (builder.start().waitFor() != 0) {
            throw new IOException(command + " has failed");
        }
    }
}
