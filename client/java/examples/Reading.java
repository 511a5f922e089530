import anabranch.client.Batch;
import anabranch.client.Client;
import anabranch.client.Event;
import anabranch.client.Feed;
import anabranch.client.NewEvent;
import anabranch.client.Read;
import com.google.protobuf.ByteString;
import java.io.IOException;
import java.lang.ProcessBuilder.Redirect;
import java.util.List;
import java.util.function.BiFunction;
import java.util.stream.Stream;

/**
 * Reads and subscribes without skipping or repeating an event, also while regions fail.
 *
 * <p>This is the code of docs/develop/reading-and-subscribing.md. It needs a new `anabranch dev --regions 3`, and the
 * variables that this command prints.
 */
public final class Reading {
    private Reading() {}

    public static void main(String[] arguments) throws IOException, InterruptedException {
        Client client = Client.builder()
                .region("eu", System.getenv("EU"))
                .fallbackRegion("us", System.getenv("US"))
                .build();
        client.append(
                NewEvent.json("parcel-1", "Sent", "{}"),
                NewEvent.json("parcel-1", "Delivered", "{}"),
                NewEvent.json("parcel-2", "Sent", "{}"));
        readStreamOrCategory(client);
        try (client; Client other = readOwnWrites(client)) {
            subscribeAndSave(client);
            chooseOrder(other);
            followDuringPartition(client);
            followDuringOutage(client, other);
        }
    }

    private static void readStreamOrCategory(Client client) {
        for (Event each : client.read(Read.stream("parcel-1"))) {
            System.out.println(each.revision() + " " + each.type());
        }
        for (Event each : client.read(Read.stream("parcel-1").backwards().limit(1))) {
            System.out.println("last: " + each.type());
        }
        for (Event each : client.read(Read.category("parcel").types("Sent"))) {
            System.out.println("sent: " + each.stream());
        }
    }

    private static Client readOwnWrites(Client client) {
        ByteString token = client.sessionToken();
        Client other = Client.builder().region("us", System.getenv("US")).build(); // a server in another region
        for (Event each : other.withSession(token).read(Read.stream("parcel-2"))) {
            System.out.println("us has " + each.stream());
        }
        return other;
    }

    private static void subscribeAndSave(Client client) {
        BiFunction<Client, ByteString, ByteString> track = (reader, cursor) -> {
            try (Feed<Batch> parcels = reader.follow(Read.category("parcel").after(cursor))) {
                Batch batch;
                do {
                    batch = parcels.next();
                    batch.events().forEach(each -> System.out.println("tracked " + each.stream() + " " + each.type()));
                } while (!batch.caughtUp()); // without this, the loop waits for new events
                return batch.cursor();
            }
        };
        client.save("tracker", track.apply(client, ByteString.EMPTY));
        client.append(NewEvent.json("parcel-2", "Delivered", "{}"));
        System.out.println("resuming in us");
        track.apply(client.inRegion("us"), client.savepoint("tracker"));
    }

    private static void chooseOrder(Client other) {
        try (Feed<Batch> ordered = other.follow(Read.stream("parcel-1").globalOrder())) {
            Batch first = ordered.stream().filter(batch -> !batch.events().isEmpty()).findFirst().orElseThrow();
            System.out.println("first in every region: " + first.events().get(0).type());
        }
    }

    private static void followDuringPartition(Client client) throws IOException, InterruptedException {
        cli("dev", "cut", "asia");
        client.append(NewEvent.json("parcel-3", "Sent", "{}"));
        try (Feed<Batch> ordered = client.follow(Read.stream("parcel-3").globalOrder())) {
            if (ordered.stream().anyMatch(batch -> batch.blockedBy().equals(List.of("asia")))) {
                System.out.println("the global order waits for asia");
            }
        }
        cli("dev", "heal");
        cli("verify", "--wait", "60");
    }

    private static void followDuringOutage(Client client, Client other) throws IOException, InterruptedException {
        try (Feed<Batch> feed = client.follow(Read.stream("parcel-4"))) {
            System.out.println("subscribed in " + feed.next().region());
            cli("dev", "kill", "eu");
            other.append(NewEvent.json("parcel-4", "Sent", "{}"));
            Batch got = feed.stream().filter(batch -> !batch.events().isEmpty()).findFirst().orElseThrow();
            System.out.println("got " + got.events().get(0).stream() + " from " + got.region());
        }
        cli("dev", "start", "eu");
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
