import static java.nio.charset.StandardCharsets.UTF_8;

import io.kurrent.dbclient.AppendToStreamOptions;
import io.kurrent.dbclient.CreatePersistentSubscriptionToStreamOptions;
import io.kurrent.dbclient.DeleteStreamOptions;
import io.kurrent.dbclient.EventData;
import io.kurrent.dbclient.EventDataBuilder;
import io.kurrent.dbclient.KurrentDBClient;
import io.kurrent.dbclient.KurrentDBConnectionString;
import io.kurrent.dbclient.KurrentDBPersistentSubscriptionsClient;
import io.kurrent.dbclient.NackAction;
import io.kurrent.dbclient.PersistentSubscription;
import io.kurrent.dbclient.PersistentSubscriptionListener;
import io.kurrent.dbclient.PersistentSubscriptionToStreamStats;
import io.kurrent.dbclient.ReadStreamOptions;
import io.kurrent.dbclient.RecordedEvent;
import io.kurrent.dbclient.ResolvedEvent;
import io.kurrent.dbclient.StreamDeletedException;
import io.kurrent.dbclient.StreamNotFoundException;
import io.kurrent.dbclient.StreamState;
import io.kurrent.dbclient.SubscribeToStreamOptions;
import io.kurrent.dbclient.Subscription;
import io.kurrent.dbclient.SubscriptionListener;
import io.kurrent.dbclient.WrongExpectedVersionException;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;

/** Uses KurrentDB's Java client as an application does. The argument is a connection string. */
public final class Tour {
    private static final String GROUP = "billing";
    private static final long SOON_SECONDS = 60;

    private final KurrentDBClient client;
    private final KurrentDBPersistentSubscriptionsClient groups;

    private Tour(String address) {
        client = KurrentDBClient.create(KurrentDBConnectionString.parseOrThrow(address));
        groups = KurrentDBPersistentSubscriptionsClient.from(client);
    }

    public static void main(String[] args) {
        // The client's threads would keep the program alive.
        try {
            Tour tour = new Tour(args[0]);
            tour.appendAndRead();
            tour.catchUp();
            tour.acknowledgeAndPark();
            tour.resolveLinks();
            tour.delete();
        } catch (Exception | AssertionError failure) {
            failure.printStackTrace();
            System.exit(1);
        }
        System.exit(0);
    }

    private void appendAndRead() throws Exception {
        expect(StreamState.streamRevision(0), append("order-1", StreamState.noStream(), "Placed"));
        expect(StreamState.streamRevision(1), append("order-1", StreamState.streamRevision(0), "Paid"));
        WrongExpectedVersionException stale = refused(
                WrongExpectedVersionException.class, () -> append("order-1", StreamState.streamRevision(0), "Lost"));
        expect(StreamState.streamRevision(1), stale.getActualState());
        refused(WrongExpectedVersionException.class, () -> append("order-1", StreamState.noStream(), "Lost"));
        expect(List.of("0@order-1 Placed {}", "1@order-1 Paid {}"), read("order-1"));
        System.out.println("appends and reads");
    }

    private void catchUp() throws Exception {
        append("cart-1", StreamState.noStream(), "Old");
        BlockingQueue<ResolvedEvent> events = subscribe("cart-1");
        expectNext("0@cart-1 Old {}", events);
        append("cart-1", StreamState.streamRevision(0), "Live");
        expectNext("1@cart-1 Live {}", events);
        System.out.println("a catch-up subscription");
    }

    private void acknowledgeAndPark() throws Exception {
        append("invoice-1", StreamState.noStream(), "Good");
        append("invoice-1", StreamState.streamRevision(0), "Bad");
        BlockingQueue<ResolvedEvent> events = new LinkedBlockingQueue<>();
        PersistentSubscription subscription = join("invoice-1", events);
        subscription.ack(expectNext("0@invoice-1 Good {}", events));
        subscription.nack(NackAction.Park, "it is bad", expectNext("1@invoice-1 Bad {}", events));
        eventually("the event is parked", () -> stats("invoice-1").getParkedMessageCount() == 1);
        groups.replayParkedMessagesToStream("invoice-1", GROUP).get();
        subscription.ack(expectNext("1@invoice-1 Bad {}", events));
        append("invoice-1", StreamState.streamRevision(1), "Last");
        subscription.ack(expectNext("2@invoice-1 Last {}", events));
        eventually("all is acknowledged", () -> stats("invoice-1").getLastCheckpointedEventRevision().orElse(0L) == 2);
        System.out.println("a persistent subscription");
    }

    private void resolveLinks() throws Exception {
        client.appendToStream("customer-1", EventDataBuilder.binary("$>", "0@order-1".getBytes(UTF_8)).build()).get();
        String target = "0@order-1 Placed {}";
        expect(List.of(target), read("$ce-customer"));
        expectNext(target, subscribe("$ce-customer"));
        BlockingQueue<ResolvedEvent> events = new LinkedBlockingQueue<>();
        join("$ce-customer", events).ack(expectNext(target, events));
        eventually("it is acknowledged", () -> stats("$ce-customer").getLastCheckpointedEventRevision().isPresent());
        System.out.println("links in $ce-");
    }

    private void delete() throws Exception {
        append("draft-1", StreamState.noStream(), "Written");
        client.deleteStream("draft-1", DeleteStreamOptions.get().streamRevision(0)).get();
        refused(StreamNotFoundException.class, () -> read("draft-1"));
        append("draft-1", StreamState.noStream(), "Rewritten");
        expect(List.of("1@draft-1 Rewritten {}"), read("draft-1"));
        client.tombstoneStream("draft-1").get();
        refused(StreamDeletedException.class, () -> append("draft-1", StreamState.any(), "Lost"));
        System.out.println("deletions");
    }

    private StreamState append(String stream, StreamState expected, String type) throws Exception {
        EventData event = EventDataBuilder.json(type, "{}".getBytes(UTF_8)).build();
        return client.appendToStream(stream, AppendToStreamOptions.get().streamState(expected), event)
                .get()
                .getNextExpectedRevision();
    }

    private List<String> read(String stream) throws Exception {
        ReadStreamOptions options = ReadStreamOptions.get().fromStart().resolveLinkTos();
        return client.readStream(stream, options).get().getEvents().stream().map(Tour::show).toList();
    }

    private BlockingQueue<ResolvedEvent> subscribe(String stream) throws Exception {
        BlockingQueue<ResolvedEvent> events = new LinkedBlockingQueue<>();
        SubscriptionListener listener = new SubscriptionListener() {
            @Override
            public void onEvent(Subscription subscription, ResolvedEvent event) {
                events.add(event);
            }
        };
        client.subscribeToStream(stream, listener, SubscribeToStreamOptions.get().fromStart().resolveLinkTos()).get();
        return events;
    }

    /** Creates a persistent subscription, and connects to it. */
    private PersistentSubscription join(String stream, BlockingQueue<ResolvedEvent> events) throws Exception {
        var options = CreatePersistentSubscriptionToStreamOptions.get().fromStart().resolveLinkTos();
        groups.createToStream(stream, GROUP, options).get();
        PersistentSubscriptionListener listener = new PersistentSubscriptionListener() {
            @Override
            public void onEvent(PersistentSubscription subscription, int retries, ResolvedEvent event) {
                events.add(event);
            }
        };
        return groups.subscribeToStream(stream, GROUP, listener).get();
    }

    private PersistentSubscriptionToStreamStats stats(String stream) throws Exception {
        return groups.getInfoToStream(stream, GROUP).get().orElseThrow().getStats();
    }

    private static String show(ResolvedEvent resolved) {
        RecordedEvent event = resolved.getEvent();
        String data = new String(event.getEventData(), UTF_8);
        return event.getRevision() + "@" + event.getStreamId() + " " + event.getEventType() + " " + data;
    }

    private static ResolvedEvent expectNext(String expected, BlockingQueue<ResolvedEvent> events) throws Exception {
        ResolvedEvent event = events.poll(SOON_SECONDS, TimeUnit.SECONDS);
        expect(expected, event == null ? "no event" : show(event));
        return event;
    }

    private static void eventually(String what, Callable<Boolean> happened) throws Exception {
        long deadline = System.nanoTime() + TimeUnit.SECONDS.toNanos(SOON_SECONDS);
        while (!happened.call()) {
            if (System.nanoTime() > deadline) {
                throw new AssertionError("this took too long: " + what);
            }
            Thread.sleep(100);
        }
    }

    private static <T> T refused(Class<T> error, Callable<?> call) throws Exception {
        try {
            throw new AssertionError("expected " + error + ", got " + call.call());
        } catch (ExecutionException failure) {
            if (!error.isInstance(failure.getCause())) {
                throw new AssertionError("expected " + error, failure);
            }
            return error.cast(failure.getCause());
        }
    }

    private static void expect(Object expected, Object found) {
        if (!expected.equals(found)) {
            throw new AssertionError("expected " + expected + ", got " + found);
        }
    }
}
