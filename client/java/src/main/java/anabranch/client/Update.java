package anabranch.client;

import anabranch.v1.DeletedIdsRequest;
import anabranch.v1.RetentionGrpc;
import com.google.protobuf.ByteString;
import java.util.HashSet;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ThreadLocalRandom;

/** The rounds of read, decide and append. The caller decides, so that it can choose the thread. */
final class Update {
    private final Calls calls;
    private final Appender appender;
    private final Read read;
    private final AppendOptions options;
    private final long deadline;
    private int rounds;
    private long readAt;
    /** Revision after the last event that was read. */
    private long seen = -1;
    /** Options that refuse the append if the last read is out of date. */
    private AppendOptions unchanged;

    Update(Calls calls, Appender appender, Read read, AppendOptions options) {
        var rest = read.request.toBuilder().clearStream().clearQuery().clearUpcast().clearPayloadsRequired().build();
        if (rest.getSerializedSize() > 0 || options.hasExpectations()) {
            throw new IllegalArgumentException("update reads a whole stream or query, and sets the expectation itself");
        }
        this.calls = calls;
        this.appender = appender;
        this.read = read.payloadsRequired(true);
        this.options = options;
        deadline = System.nanoTime() + options.timeoutOr(calls.timeout());
    }

    CompletableFuture<List<Event>> read(Task task) {
        readAt = System.nanoTime();
        boolean beganAway = calls.regions().isAway();
        Set<Dot> losers = new HashSet<>();
        return Reader.load(calls, task, read, losers).thenCompose(history -> {
            List<Event> all = history.events();
            List<Event> events = all.stream().filter(each -> !losers.contains(each.dot())).toList();
            if (read.request.hasQuery()) {
                unchanged = options.condition(new EventQuery(read.request.getQuery()), history.cursor());
                return CompletableFuture.completedFuture(events);
            }
            long before = seen;
            seen = all.isEmpty() ? 0 : all.get(all.size() - 1).revision() + 1;
            // Reads hide the stream's last revisions if they are deleted. Revisions differ between regions.
            boolean mayHide = seen == before && (options.expectsElsewhere || !beganAway && !calls.regions().isAway());
            return (mayHide ? countWithDeleted(task) : CompletableFuture.completedFuture(seen)).thenApply(count -> {
                String stream = read.request.getStream();
                unchanged = count == 0 ? options.expectNoStream(stream) : options.expectRevision(stream, count - 1);
                return events;
            });
        });
    }

    /** Returns the result of the update, or null if it has to read again. */
    CompletableFuture<Optional<Appended>> append(Task task, List<NewEvent> events) {
        var ready = events.isEmpty() ? CompletableFuture.<Session.Tokens>completedFuture(null) : calls.tokens(task);
        return ready.thenCompose(tokens -> {
            // The history may have had lost events, and others can take their revisions.
            if (calls.session().hasGivenUpSince(readAt)) {
                return CompletableFuture.completedFuture(null);
            }
            if (events.isEmpty()) {
                return CompletableFuture.completedFuture(Optional.empty());
            }
            return Task.either(appender.append(task, events, unchanged, tokens), Optional::of, error -> {
                if (!(error instanceof ConflictException) || Times.since(deadline) >= 0) {
                    throw Task.unchecked(error);
                }
                long pauseMax = 5 * Times.MILLISECOND << Math.min(++rounds, 6);
                return calls.threads().sleep(task, ThreadLocalRandom.current().nextLong(pauseMax));
            });
        });
    }

    private CompletableFuture<Long> countWithDeleted(Task task) {
        var request = DeletedIdsRequest.newBuilder().addStreams(read.request.getStream()).setRevision(seen);
        Region only = options.expectsElsewhere ? null : calls.regions().own;
        long[] count = {seen};
        return Task.repeat(() -> calls.call(calls.reading(task, only), RetentionGrpc.getDeletedIdsMethod(),
                token -> request.setSessionToken(token).build(), page -> ByteString.EMPTY).thenApply(page -> {
                    page.getStreamsList().forEach(each -> count[0] += each.getIdsCount() + each.getPurged());
                    request.setRevision(page.getRevision());
                    return page.getStreamsDone() == 0 ? null : Long.valueOf(count[0]);
                }));
    }
}
