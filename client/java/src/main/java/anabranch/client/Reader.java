package anabranch.client;

import anabranch.v1.ConflictStanding;
import anabranch.v1.Direction;
import anabranch.v1.EventsGrpc;
import anabranch.v1.Order;
import anabranch.v1.ReadRequest;
import anabranch.v1.ReadResponse;
import com.google.protobuf.ByteString;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;

/** A read or a subscription. Its request always has the place after the delivered events, for the next attempt. */
final class Reader {
    private static final ReadResponse GAP = ReadResponse.newBuilder().setCursor(ByteString.EMPTY).build();
    /** Least time between two questions about the health, and the longest wait for an answer. */
    private static final long ASK_EVERY = Times.SECOND;

    private final ReadRequest.Builder request;
    private final Attempts attempts;
    private final Frames<ReadRequest, ReadResponse> frames;
    private ByteString cursor;
    private Set<Dot> losers;
    private boolean hasEnded;
    private Health health = Health.unknown("");
    private long askAt = System.nanoTime();

    private Reader(Calls calls, Task task, Read read, ReadRequest.Builder request) {
        this.request = request;
        cursor = request.getCursor();
        // Revisions and regional positions differ between regions. Cursors and global positions do not.
        Region only = request.hasRevision() ? calls.regions().own : null;
        attempts = calls.attempts(task, only, request.getFollow() ? Times.FOREVER : calls.timeout());
        frames = new Frames<>(calls, attempts, EventsGrpc.getReadMethod(),
                token -> request.setSessionToken(token).build(), ReadResponse::getSessionToken);
        frames.isEndless = request.getFollow();
        frames.gap = read.hasHealth && request.getFollow() ? GAP : null;
    }

    static Reader reading(Calls calls, Task task, Read read) {
        return new Reader(calls, task, read, read.request.toBuilder());
    }

    static Reader following(Calls calls, Task task, Read read) {
        return new Reader(calls, task, read, read.request.toBuilder().setFollow(true));
    }

    static CompletableFuture<History> load(Calls calls, Task task, Read read) {
        return load(calls, task, read, null);
    }

    /** If there is a set of {@code losers}, it gets the events that have lost a conflict. */
    static CompletableFuture<History> load(Calls calls, Task task, Read read, Set<Dot> losers) {
        ReadRequest.Builder request = read.request.toBuilder().setWithOutcomes(losers != null);
        boolean isFromEnd = request.hasEnd() || request.getFromCase() == ReadRequest.FromCase.FROM_NOT_SET;
        request.setWithCursor(isBackwards(request) && isFromEnd && request.getOrder() != Order.ORDER_GLOBAL);
        var reader = new Reader(calls, task, read, request);
        reader.losers = losers;
        List<Event> events = new ArrayList<>();
        return Task.repeat(() -> reader.next().thenApply(batch -> {
            batch.ifPresent(each -> events.addAll(each.events()));
            return batch.isPresent() ? null : new History(events, reader.cursor);
        })).whenComplete((history, error) -> reader.close());
    }

    /** Returns the next batch, or none at the end. */
    CompletableFuture<Optional<Batch>> next() {
        if (hasEnded) {
            return CompletableFuture.completedFuture(Optional.empty());
        }
        return frames.next().thenCompose(frame -> {
            if (frame.orElse(null) == GAP) {
                health = Health.unknown(attempts.failure.getMessage());
                askAt = System.nanoTime();
            } else if (frames.gap != null && Times.since(askAt) >= 0) {
                return attempts.task.step(Health.ask(attempts.node, ASK_EVERY)).thenApply(newest -> {
                    health = newest;
                    askAt = System.nanoTime() + ASK_EVERY;
                    return frame.map(this::advance);
                });
            }
            return CompletableFuture.completedFuture(frame.map(this::advance));
        });
    }

    void close() {
        frames.close();
    }

    private Batch advance(ReadResponse frame) {
        List<Event> events = frame.getBatch().getEventsList().stream().map(Event::of).toList();
        if (losers != null) {
            frame.getBatch().getEventsList().stream()
                    .filter(each -> each.getConcurrency().getStanding() == ConflictStanding.CONFLICT_STANDING_LOST)
                    .forEach(each -> losers.add(Dot.of(each.getDot())));
        }
        if (!frame.getCursor().isEmpty()) {
            cursor = frame.getCursor();
            if (!isBackwards(request)) {
                request.setCursor(cursor);
                attempts.mayMove = true;
            }
        }
        if (isBackwards(request) && !events.isEmpty()) {
            long last = events.get(events.size() - 1).position();
            hasEnded = last == 0;
            request.setWithCursor(false).setPosition(last - 1);
            attempts.mayMove = request.getOrder() == Order.ORDER_GLOBAL;
        }
        if (request.getMaxEvents() != 0) {
            request.setMaxEvents(request.getMaxEvents() - events.size());
            hasEnded |= request.getMaxEvents() == 0;
        }
        Optional<String> gap = Optional.of(frame.getGap()).filter(it -> !it.isEmpty());
        gap.ifPresent(stream -> System.getLogger("anabranch").log(System.Logger.Level.WARNING,
                "retention has deleted events of {0} before they were read", stream));
        return new Batch(events, cursor, frame.hasCaughtUp(), frame.getHeartbeat().getBlockedByList(),
                attempts.region.name, health.cutOffFrom(), Optional.of(health.problem()).filter(it -> !it.isEmpty()),
                gap);
    }

    private static boolean isBackwards(ReadRequest.Builder request) {
        return request.getDirection() == Direction.DIRECTION_BACKWARDS;
    }
}
