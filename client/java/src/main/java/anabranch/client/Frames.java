package anabranch.client;

import anabranch.client.Session.Tokens;
import com.google.protobuf.ByteString;
import io.grpc.ClientCall;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.Status;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.function.Function;

/** The answers of a streaming call. After a failure it asks for the request again, which must have the new place. */
final class Frames<Q, A> {
    /** False if the node may end the call. */
    boolean isEndless = true;
    /** Answer to give after each failure, or null. */
    A gap;

    private final Calls calls;
    private final Attempts attempts;
    private final MethodDescriptor<Q, A> method;
    private final Function<ByteString, Q> request;
    private final Function<A, ByteString> tokenOf;
    private Tokens sent;
    private volatile Inbox inbox;
    private volatile boolean isClosed;

    Frames(Calls calls, Attempts attempts, MethodDescriptor<Q, A> method, Function<ByteString, Q> request,
            Function<A, ByteString> tokenOf) {
        this.calls = calls;
        this.attempts = attempts;
        this.method = method;
        this.request = request;
        this.tokenOf = tokenOf;
    }

    /** Returns the next answer, or none at the end. Only one such call may be in progress. */
    CompletableFuture<Optional<A>> next() {
        return Task.repeat(this::attempt);
    }

    void close() {
        isClosed = true;
        disconnect();
    }

    private CompletableFuture<Optional<A>> attempt() {
        attempts.task.check();
        if (sent == null) {
            return calls.tokens(attempts.task).thenApply(tokens -> {
                sent = tokens;
                attempts.restart();
                return null;
            });
        }
        if (isEndless && inbox != null) {
            // An endless call that stayed away would add events to the session that the own region may never get.
            calls.checkOwnRegion();
            if (attempts.followClient()) {
                disconnect();
            }
        }
        Inbox open = inbox == null ? connect() : inbox;
        return attempts.watched(open.take()).<CompletableFuture<Optional<A>>>handle((answer, error) -> {
            if (error == null) {
                open.hasAnswered = true;
                return CompletableFuture.completedFuture(Optional.of(accept(answer)));
            }
            disconnect();
            if (!isEndless && error instanceof Failure end && end.code == Status.Code.OK) {
                return CompletableFuture.completedFuture(Optional.empty());
            }
            if (open.hasAnswered) {
                attempts.restart();
            }
            return attempts.failed(error).thenApply(waited -> gap == null ? null : Optional.of(gap));
        }).thenCompose(Function.identity());
    }

    private A accept(A answer) {
        attempts.answered();
        ByteString token = tokenOf.apply(answer);
        if (!token.isEmpty() && !token.equals(sent.joined())) {
            calls.session().add(token, sent);
            sent = Tokens.of(token);
        }
        return answer;
    }

    private Inbox connect() {
        var opened = new Inbox();
        opened.call = attempts.node.start(method, new Metadata(), Times.FOREVER, opened);
        opened.call.sendMessage(request.apply(sent.joined()));
        opened.call.halfClose();
        calls.threads().unlessDone(opened.accepted, calls.attemptTimeout(),
                () -> opened.onEnd(Failure.unanswered("the node has not accepted the call in time")));
        inbox = opened;
        if (isClosed) {
            disconnect();
        }
        return opened;
    }

    private synchronized void disconnect() {
        if (inbox != null) {
            inbox.call.cancel("the answers are no longer needed", null);
            inbox = null;
        }
    }

    /** One attempt. It requests each answer when that is wanted, so a slow reader slows the node down. */
    private final class Inbox extends Node.Receiver<A> {
        final CompletableFuture<Void> accepted = new CompletableFuture<>();
        ClientCall<Q, A> call;
        boolean hasAnswered;
        private volatile CompletableFuture<A> wanted = new CompletableFuture<>();
        private volatile Failure ending;

        CompletableFuture<A> take() {
            var answer = new CompletableFuture<A>();
            wanted = answer;
            if (ending == null) {
                call.request(1);
            } else {
                answer.completeExceptionally(ending);
            }
            return answer;
        }

        @Override
        public void onHeaders(Metadata headers) {
            accepted.complete(null);
        }

        @Override
        public void onMessage(A answer) {
            wanted.complete(answer);
        }

        @Override
        void onEnd(Failure end) {
            ending = end;
            accepted.complete(null);
            wanted.completeExceptionally(end);
        }
    }
}
