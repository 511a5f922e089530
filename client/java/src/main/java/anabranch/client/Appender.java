package anabranch.client;

import anabranch.client.Session.Tokens;
import anabranch.v1.AppendRequest;
import anabranch.v1.AppendResponse;
import anabranch.v1.Expectation;
import anabranch.v1.Producer;
import com.google.protobuf.ByteString;
import java.util.Deque;
import java.util.List;
import java.util.Optional;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedDeque;

/** Appends and their retries. All attempts of an append have the same producer and sequence. */
final class Appender {
    private final Calls calls;
    /** Each producer has one append in progress at most, so its sequences arrive in order. */
    private final Deque<Producer> idle;

    Appender(Calls calls) {
        this(calls, new ConcurrentLinkedDeque<>());
    }

    private Appender(Calls calls, Deque<Producer> idle) {
        this.calls = calls;
        this.idle = idle;
    }

    /** Returns an appender with the same producers, because a region remembers a limited number of them. */
    Appender with(Calls other) {
        return new Appender(other, idle);
    }

    CompletableFuture<Appended> append(Task task, List<NewEvent> events, AppendOptions options) {
        List<NewEvent> copy = List.copyOf(events);
        return calls.tokens(task).thenCompose(tokens -> append(task, copy, options, tokens));
    }

    CompletableFuture<Appended> append(Task task, List<NewEvent> events, AppendOptions options, Tokens tokens) {
        AppendRequest.Builder request = options.toRequest().setSessionToken(tokens.joined());
        events.forEach(each -> request.addEvents(each.toWire()));
        Producer last = Optional.ofNullable(idle.poll()).orElseGet(
                () -> Producer.newBuilder().setId(NewEvent.bytesOf(UUID.randomUUID())).setEpoch(1).build());
        Producer producer = last.toBuilder().setSequence(last.getSequence() + 1).build();
        boolean isCheckedHere = request.getExpectationsList().stream().anyMatch(it -> !it.getCondition().getStrict());
        boolean isPinned = isCheckedHere && !options.expectsElsewhere;
        var key = new RetryKey(request.setProducer(producer).build(), System.nanoTime(), isPinned, List.of());
        boolean stays = isPinned || request.getFirstSentMsAgo() != 0 && !options.retriesElsewhere;
        Attempts attempts = attempts(task, key, stays ? calls.regions().own : null, options.timeoutOr(calls.timeout()));
        attempts.movesInDoubt = options.retriesElsewhere;
        attempts.failsFast = options.failsFast;
        return send(key, tokens, attempts).whenComplete((appended, error) -> {
            // A region remembers only the last sequences of a producer, so one in doubt keeps its producer to itself.
            if (error == null || attempts.doubted == null) {
                idle.push(producer);
            }
        });
    }

    CompletableFuture<Appended> retry(Task task, RetryKey key, boolean elsewhere) {
        Region region = calls.regions().all.stream().filter(each -> each.endpoints.equals(key.endpoints)).findAny()
                .orElseThrow(() -> new IllegalArgumentException(
                        "the retry key belongs to other endpoints; another region could write twice"));
        Attempts attempts = attempts(task, key, region, calls.timeout());
        attempts.doubted = region;
        attempts.movesInDoubt = elsewhere && !key.isPinned;
        attempts.mayMove = attempts.movesInDoubt;
        // The first token needs fewer events than the session now has, but it may need some that were given up.
        // An expected revision keeps that token, because other events can take the revisions of lost ones.
        boolean hasRevision = key.request.getExpectationsList().stream().anyMatch(Expectation::hasRevision);
        if (hasRevision || !calls.session().hasGivenUpSince(key.began)) {
            return send(key, Tokens.of(key.request.getSessionToken()), attempts);
        }
        return calls.tokens(task).exceptionally(error -> {
            throw attempts.outcome(Task.unchecked(error));
        }).thenCompose(tokens -> send(key, tokens, attempts));
    }

    private Attempts attempts(Task task, RetryKey key, Region only, long timeout) {
        long forRegions = Integer.toUnsignedLong(key.request.getRegionsDeadlineMs()) * Times.MILLISECOND;
        Attempts attempts = calls.attempts(task, only, timeout + forRegions);
        attempts.writes = true;
        attempts.limit = Math.min(timeout, calls.attemptTimeout()) + forRegions;
        attempts.keyIn = region -> new RetryKey(key.request, key.began, key.isPinned, region.endpoints);
        return attempts;
    }

    private CompletableFuture<Appended> send(RetryKey key, Tokens tokens, Attempts attempts) {
        ByteString token = tokens.joined();
        return attempts.repeat(node -> {
            AppendRequest.Builder request = key.request.toBuilder().setSessionToken(token);
            if (attempts.doubted != null || request.getFirstSentMsAgo() != 0) {
                request.setFirstSentMsAgo(request.getFirstSentMsAgo() + Times.since(key.began) / Times.MILLISECOND + 1);
            }
            return node.appends.send(request.build(), attempts.limit);
        }).thenApply(written -> {
            Appended appended = accept(written.answer(), key.request, tokens, attempts.region);
            if (written.isShort()) {
                throw new RegionsShortException(appended, written.missing());
            }
            return appended;
        });
    }

    private Appended accept(AppendResponse answer, AppendRequest request, Tokens sent, Region region) {
        Appended appended = Appended.of(answer, region.name);
        // The token covers more than one origin after a retry, a condition, or a rule, which each shard writes.
        if (answer.getRepeated() || request.getExpectationsCount() > 0 || answer.getFirst().getSeq() == 0
                || appended.revisions().keySet().stream().anyMatch(stream -> stream.startsWith("$"))) {
            calls.session().add(answer.getSessionToken(), sent);
        } else {
            calls.session().addAppend(answer.getSessionToken(), sent, answer.getFirst());
        }
        return appended;
    }
}
