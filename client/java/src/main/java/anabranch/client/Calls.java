package anabranch.client;

import anabranch.client.Session.Tokens;
import anabranch.v1.EventsGrpc;
import anabranch.v1.GiveUpRequest;
import anabranch.v1.ReadRequest;
import anabranch.v1.ReadResponse;
import com.google.protobuf.ByteString;
import io.grpc.MethodDescriptor;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.function.Function;

/** Sends requests with the session, to as many nodes and regions as necessary. */
record Calls(
        Threads threads, Regions regions, Session session, long timeout, long attemptTimeout, boolean isSideSession) {
    /** Time between two checks of the own region, and so the longest time that it may be behind at a return. */
    private static final long CHECK_EVERY = 2 * Times.SECOND;

    Calls with(Session other) {
        return new Calls(threads, regions, other, timeout, attemptTimeout, true);
    }

    Calls with(Regions other) {
        return new Calls(threads, other, session, timeout, attemptTimeout, isSideSession);
    }

    /** Begins a call that stays in {@code only}, or may move if that is null. */
    Attempts attempts(Task task, Region only, long within) {
        checkOwnRegion();
        return new Attempts(this, task, only, within);
    }

    /** Begins a call that has one answer, and that does not write. */
    Attempts reading(Task task, Region only) {
        Attempts attempts = attempts(task, only, timeout);
        attempts.limit = attemptTimeout;
        return attempts;
    }

    Attempts writing(Task task, Region only) {
        Attempts attempts = reading(task, only);
        attempts.writes = true;
        return attempts;
    }

    /** Returns the answer to a request, and adds its token to the session. Each attempt makes its request anew. */
    <Q, A> CompletableFuture<A> call(
            Attempts attempts, MethodDescriptor<Q, A> method, Function<ByteString, Q> request,
            Function<A, ByteString> tokenOf) {
        return tokens(attempts.task).thenCompose(sent -> {
            attempts.restart();
            return attempts.repeat(node -> node.ask(method, request.apply(sent.joined()), attempts.limit))
                    .thenApply(answer -> {
                        session.add(tokenOf.apply(answer), sent);
                        return answer;
                    });
        });
    }

    /** Returns the tokens for a request. If there are too many, a node combines some first. */
    CompletableFuture<Tokens> tokens(Task task) {
        return Task.repeat(() -> {
            task.check();
            List<Tokens> parts = session.parts();
            if (parts.size() == 1) {
                return CompletableFuture.completedFuture(parts.get(0));
            }
            Tokens some = parts.get(0);
            var combined = session.combining(() -> threads.async(
                    own -> combine(own, some, null).thenAccept(token -> session.add(token, some))));
            return task.step(combined).thenApply(done -> null);
        });
    }

    /** Removes lost events from the session and a cursor. It combines no tokens, since that needs their events. */
    CompletableFuture<GivenUp> giveUp(Task task, ByteString cursor, boolean missing) {
        var result = CompletableFuture.completedFuture(new GivenUp(cursor, List.of()));
        for (Tokens part : session.parts()) {
            result = result.thenCompose(before -> {
                var request = GiveUpRequest.newBuilder()
                        .setSessionToken(part.joined()).setCursor(before.cursor()).setMissing(missing).build();
                return reading(task, null)
                        .repeat(node -> node.ask(EventsGrpc.getGiveUpMethod(), request, attemptTimeout))
                        .thenApply(answer -> {
                            session.giveUp(part, answer.getSessionToken(), answer.getLostCount() > 0);
                            return before.and(answer);
                        });
            });
        }
        return result;
    }

    /** Lets a client that has moved find out if it can return, without putting a call at risk. */
    void checkOwnRegion() {
        if (regions.isAway() && regions.isChecking.compareAndSet(false, true)) {
            threads.async(task -> tokens(task)
                            .thenCompose(seen -> threads.sleep(task, CHECK_EVERY).thenApply(slept -> seen))
                            // Only a node that holds the session answers this.
                            .thenCompose(seen -> combine(task, seen, regions.own))
                            .thenCompose(token -> Health.ask(regions.own.current, attemptTimeout)))
                    .whenComplete((health, error) -> {
                        if (error == null && health.acceptsAppends()) {
                            regions.returnToOwn();
                        }
                        regions.isChecking.set(false);
                    });
        }
    }

    /** Returns one token that covers several. A subscription at the end answers with one at once. */
    private CompletableFuture<ByteString> combine(Task task, Tokens tokens, Region only) {
        var request = ReadRequest.newBuilder()
                .setAll(ReadRequest.All.getDefaultInstance()).setEnd(ReadRequest.End.getDefaultInstance())
                .setFollow(true);
        var frames = new Frames<>(with(new Session(tokens.joined())), attempts(task, only, timeout),
                EventsGrpc.getReadMethod(), token -> request.setSessionToken(token).build(),
                ReadResponse::getSessionToken);
        return frames.next().whenComplete((frame, error) -> frames.close())
                .thenApply(frame -> frame.orElseThrow().getSessionToken());
    }
}
