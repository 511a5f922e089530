import anabranch.client.Aggregate;
import anabranch.client.AppendOptions;
import anabranch.client.Appended;
import anabranch.client.Batch;
import anabranch.client.Client;
import anabranch.client.ConsumerOptions;
import anabranch.client.Event;
import anabranch.client.Feed;
import anabranch.client.GivenUp;
import anabranch.client.GroupConsumer;
import anabranch.client.History;
import anabranch.client.NewEvent;
import anabranch.client.Outcome;
import anabranch.client.Read;
import anabranch.client.RetryKey;
import anabranch.client.UnknownOutcomeException;
import anabranch.client.Where;
import anabranch.v1.Condition.Comparison;
import com.google.gson.JsonArray;
import com.google.gson.JsonElement;
import com.google.gson.JsonParser;
import com.google.protobuf.ByteString;
import java.io.IOException;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.Stream;

/** The steps of the suite, and the things that they keep. */
final class Steps {
    private Client client;
    private ByteString cursor = ByteString.EMPTY;
    private RetryKey key;
    private String streamOfKey;
    private List<Event> remembered;
    private Feed<Batch> subscription;
    private List<String> followed;
    private Feed<Aggregate> watch;
    private GroupConsumer consumer;
    private Map<String, List<String>> handled;
    private CompletableFuture<Void> mayDecide;
    private CompletableFuture<?> updating;
    private Shop shop;

    /** Performs a step, and returns its result. */
    Object perform(Step step) throws IOException {
        return switch (step.name) {
            case "append" -> append(step);
            case "retry" -> show(streamOfKey, step.is("retry_elsewhere") ? client.retryElsewhere(key) : client.retry(key));
            case "flood" -> flood(step.text(0), step.number(1));
            case "sell" -> sell(step.text(0), step.number(1), step.number(2));
            case "read" -> client.read(step.read()).stream().map(Steps::show).toList();
            case "data" -> client.load(step.read()).events().stream().map(it -> JsonParser.parseString(it.json())).toList();
            case "remember" -> remember(client.load(step.read()));
            case "resume" -> types(client.load(Read.stream(step.text(0)).after(cursor)).events());
            case "give_up" -> forget(step.is("missing") ? client.giveUpMissing(cursor) : client.giveUp(cursor));
            case "take" -> take(step.number(0));
            case "next" -> next();
            case "handled" -> handled;
            case "consumed" -> {
                consumer.await();
                yield handled;
            }
            case "aggregate" -> show(client.aggregate(step.text(0), step.aggregateOptions()));
            case "query" -> client.query(step.text(0), step.list(1).stream().map(Steps::where).toList(),
                    step.aggregateOptions()).stream().map(Steps::show).toList();
            case "watched" -> show(watch.next());
            case "shop.order" -> shop.order(step.text(0));
            case "shop.report" -> shop.report();
            default -> {
                act(step);
                yield null;
            }
        };
    }

    /** Performs a step that has no result. */
    private void act(Step step) throws IOException {
        switch (step.name) {
            case "connect" -> {
                Client next = step.is("session") ? step.connect().withSession(client.sessionToken()) : step.connect();
                close();
                client = next;
            }
            case "in_region" -> client = client.inRegion(step.text(0));
            case "with_session" -> client = client.withSession(ByteString.EMPTY);
            case "deciding" -> deciding(step.text(0));
            case "decided" -> {
                mayDecide.complete(null);
                updating.join();
            }
            case "follow" -> {
                Optional.ofNullable(subscription).ifPresent(Feed::close);
                subscription = client.follow(step.read().after(step.is("resume") ? cursor : ByteString.EMPTY));
                followed = new ArrayList<>();
            }
            case "save" -> client.save(step.text(0), cursor);
            case "savepoint" -> cursor = client.savepoint(step.text(0));
            case "create_group" -> client.createGroup(step.text(0), step.groupOptions());
            case "consume" -> consume(step);
            case "define" -> {
                if (step.is("force")) {
                    client.forceDefine(step.args.get(0).toString());
                } else {
                    client.define(step.args.get(0).toString());
                }
            }
            case "operate" -> client.operate(
                    step.text(0), step.list(1).stream().map(JsonElement::toString).toList(), step.appendOptions(cursor));
            case "watch" -> {
                Optional.ofNullable(watch).ifPresent(Feed::close);
                watch = client.watch(step.text(0), step.aggregateOptions());
            }
            case "shop.open" -> shop = new Shop(client);
            case "shop.add" -> shop.add(step.text(0), step.number(1));
            default -> throw new IllegalArgumentException("the adapter has no step " + step.name);
        }
    }

    void close() {
        if (client != null) {
            client.close();
        }
    }

    private Object append(Step step) {
        try {
            return show(step.text(0), client.append(step.events(), step.appendOptions(cursor)));
        } catch (UnknownOutcomeException unknown) {
            key = unknown.retryKey().orElse(null);
            streamOfKey = step.text(0);
            throw unknown;
        }
    }

    private long flood(String stream, int count) {
        Stream.generate(() -> client.appendAsync(NewEvent.json(stream, "A", "{}"))).limit(count).toList()
                .forEach(CompletableFuture::join);
        return client.load(Read.stream(stream)).events().size();
    }

    private long sell(String stream, int buyers, int seats) {
        var missing = new AtomicInteger(buyers);
        var allHaveRead = new CompletableFuture<Void>();
        var updates = Stream.generate(() -> client.updateAsync(stream, history -> {
            if (missing.decrementAndGet() == 0) {
                allHaveRead.complete(null);
            }
            allHaveRead.join();
            return history.size() < seats ? List.of(NewEvent.json(stream, "Sold" + history.size(), "{}")) : List.of();
        })).limit(buyers).toList();
        return updates.stream().map(CompletableFuture::join).filter(Optional::isPresent).count();
    }

    private void deciding(String stream) {
        var hasRead = new CompletableFuture<Void>();
        mayDecide = new CompletableFuture<>();
        updating = client.updateAsync(Read.stream(stream), AppendOptions.defaults().expectElsewhere(), history -> {
            hasRead.complete(null);
            mayDecide.join();
            return List.of(NewEvent.json(stream, "After" + history.get(history.size() - 1).type(), "{}"));
        });
        CompletableFuture.anyOf(hasRead, updating).join();
    }

    private List<String> remember(History history) {
        remembered = history.events();
        cursor = history.cursor();
        return types(remembered);
    }

    private List<String> forget(GivenUp givenUp) {
        cursor = givenUp.cursor();
        return types(remembered.stream()
                .filter(each -> givenUp.lost().stream().anyMatch(lost -> lost.contains(each.dot()))).toList());
    }

    private List<String> take(int count) {
        List<String> taken = new ArrayList<>();
        while (taken.size() < count) {
            Batch batch = subscription.next();
            taken.addAll(types(batch.events()));
            cursor = batch.cursor();
        }
        followed.addAll(taken);
        return taken;
    }

    private Object next() {
        Batch batch = subscription.next();
        followed.addAll(types(batch.events()));
        return Map.of("types", followed, "caught_up", batch.caughtUp(), "region", batch.region(),
                "has_problem", batch.problem().isPresent(), "cut_off_from", batch.cutOffFrom());
    }

    private void consume(Step step) {
        Map<String, List<String>> seen = new ConcurrentHashMap<>();
        var count = new AtomicInteger();
        var allRun = new CountDownLatch(step.number(1));
        var started = new CompletableFuture<GroupConsumer>();
        ConsumerOptions options = ConsumerOptions.defaults().atOnce(step.number(1));
        consumer = client.consume(step.text(0), step.is("upcast") ? options.upcast() : options, delivery -> {
            Event event = delivery.event();
            seen.computeIfAbsent(event.stream(), stream -> new CopyOnWriteArrayList<>()).add(event.type());
            if (count.incrementAndGet() == step.number(2)) {
                started.join().stop();
            }
            allRun.countDown();
            allRun.await();
            if (event.type().equals(step.text("fail_once")) && delivery.attempt() == 1) {
                throw new IOException("no luck");
            }
            return Outcome.done();
        });
        started.complete(consumer);
        handled = seen;
    }

    private static List<String> types(List<Event> events) {
        return events.stream().map(Event::type).toList();
    }

    private static Where where(JsonElement condition) {
        JsonArray parts = condition.getAsJsonArray();
        var comparison = Comparison.valueOf(parts.get(1).getAsString());
        return new Where(parts.get(0).getAsString(), comparison, parts.get(2).toString());
    }

    private static Object show(String stream, Appended appended) {
        long revision = appended.revisions().getOrDefault(stream, -1L);
        return Map.of("region", appended.region(), "revision", revision, "repeated", appended.repeated());
    }

    private static Object show(Aggregate aggregate) {
        return Map.of("stream", aggregate.stream(), "value", JsonParser.parseString(aggregate.json()));
    }

    private static Object show(Event event) {
        String payload = event.payload().toStringUtf8();
        Map<String, Object> shown = new HashMap<>(Map.of(
                "stream", event.stream(), "type", event.type(), "id", event.id().toString(), "payload", payload,
                "metadata", new HashMap<>(event.metadata()), "tags", event.tags(), "region", event.dot().region()));
        if (!event.withheldIn().isEmpty()) {
            JsonElement type = JsonParser.parseString(payload).getAsJsonObject().get("type");
            shown.put("withheld", Map.of("type", type, "regions", event.withheldIn()));
        }
        return shown;
    }
}
