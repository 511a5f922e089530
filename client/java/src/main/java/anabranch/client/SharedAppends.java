package anabranch.client;

import anabranch.v1.AppendManyRequest;
import anabranch.v1.AppendManyResponse;
import anabranch.v1.AppendRequest;
import anabranch.v1.AppendResponse;
import anabranch.v1.EventsGrpc;
import com.google.protobuf.ByteString;
import io.grpc.ClientCall;
import io.grpc.Metadata;
import io.grpc.Status;
import java.time.Duration;
import java.util.EnumSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;

/**
 * Appends to one node. Those that run at the same time share calls of AppendMany, which cost less than a call each.
 *
 * <p>An append is shared only while the node's last answer was a success. So errors of logging in and of overload
 * reach the next appends in calls of their own, where they are refusals. A shared call takes appends only for a
 * moment, so its time limit serves for all of them, and its log-in is fresh.
 */
final class SharedAppends {
    /** Number of running appends from which further ones are shared. */
    static final int SHARE_FROM = 4;
    /** A larger append would delay the others, and may end the call by breaking a limit. */
    private static final int BYTES_MAX = 32 * 1024;
    private static final long OPEN_MAX = 100 * Times.MILLISECOND;
    /** Time without shared calls after a node or a proxy has refused one. */
    private static final long REFUSED_FOR = 60 * Times.SECOND;
    /** Codes with which a node or a proxy refuses a call before it reads any request. */
    private static final Set<Status.Code> NOT_TAKEN =
            EnumSet.of(Status.Code.UNIMPLEMENTED, Status.Code.UNAUTHENTICATED, Status.Code.PERMISSION_DENIED);

    private final Node node;
    private final Threads threads;
    private final AtomicInteger running = new AtomicInteger();
    /** Calls that take appends, by the time limit of their appends. */
    private final Map<Long, Call> open = new ConcurrentHashMap<>();
    private volatile boolean hasSucceeded;
    private volatile long refusedAt = System.nanoTime() - REFUSED_FOR;

    /** Append that a node has written, perhaps in too few regions. */
    record Written(AppendResponse answer, boolean isShort, List<String> missing) {}

    private record Waiting(AppendRequest request, CompletableFuture<AppendResponse> answer) {}

    SharedAppends(Node node, Threads threads) {
        this.node = node;
        this.threads = threads;
    }

    /** Makes one attempt. Failing the result cancels a call that is not shared. */
    CompletableFuture<Written> send(AppendRequest request, long limit) {
        boolean shares = running.get() >= SHARE_FROM && hasSucceeded && Times.since(refusedAt) >= REFUSED_FOR
                && request.getSerializedSize() <= BYTES_MAX;
        var answer = shares ? share(request, limit) : node.ask(EventsGrpc.getAppendMethod(), request, limit);
        var written = new CompletableFuture<Written>();
        running.incrementAndGet();
        answer.whenComplete((appended, error) -> {
            running.decrementAndGet();
            hasSucceeded = error == null;
            if (error == null) {
                written.complete(new Written(appended, false, List.of()));
            } else if (error instanceof Failure failure && failure.refusal.getRegionsShort().hasAppended()) {
                var tooFew = failure.refusal.getRegionsShort();
                written.complete(new Written(tooFew.getAppended(), true, tooFew.getMissingList()));
            } else {
                written.completeExceptionally(error);
            }
        });
        written.whenComplete((value, error) -> {
            if (error != null) {
                answer.completeExceptionally(error);
            }
        });
        return written;
    }

    private CompletableFuture<AppendResponse> share(AppendRequest request, long limit) {
        var append = new Waiting(request, new CompletableFuture<>());
        while (!open.computeIfAbsent(limit, Call::new).take(append)) {
            Thread.onSpinWait();
        }
        return append.answer;
    }

    private final class Call extends Node.Receiver<AppendManyResponse> {
        private final long limit;
        private final int withinMs;
        private final Map<Long, Waiting> waiting = new ConcurrentHashMap<>();
        private ClientCall<AppendManyRequest, AppendManyResponse> call;
        private long taken;
        private boolean isClosed;
        private volatile boolean hasAnswered;

        Call(long limit) {
            this.limit = limit;
            this.withinMs = Times.wireMillis(Duration.ofNanos(limit));
        }

        /** Returns false if the call takes no more appends. It has then left {@code open}. */
        synchronized boolean take(Waiting append) {
            if (isClosed) {
                return false;
            }
            waiting.put(++taken, append);
            if (call == null) {
                long openFor = Math.min(limit / 40, OPEN_MAX);
                call = node.start(EventsGrpc.getAppendManyMethod(), new Metadata(), openFor + limit, this);
                call.request(Integer.MAX_VALUE);
                threads.timer.schedule(this::finish, openFor, TimeUnit.NANOSECONDS);
            }
            call.sendMessage(AppendManyRequest.newBuilder()
                    .setNumber(taken).setWithinMs(withinMs).setAppend(append.request).build());
            return true;
        }

        private synchronized void finish() {
            if (!isClosed) {
                close();
                call.halfClose();
            }
        }

        private synchronized void close() {
            isClosed = true;
            open.remove(limit, this);
        }

        @Override
        public void onMessage(AppendManyResponse response) {
            hasAnswered = true;
            Waiting append = waiting.remove(response.getNumber());
            if (response.hasAppended()) {
                append.answer.complete(response.getAppended());
            } else {
                var failed = response.getFailed();
                Status status = Status.fromCodeValue(failed.getCode()).withDescription(failed.getMessage());
                append.answer.completeExceptionally(new Failure(status, failed.getDetails(), true));
            }
        }

        @Override
        void onEnd(Failure end) {
            close();
            if (NOT_TAKEN.contains(end.code) && !hasAnswered) {
                refusedAt = System.nanoTime();
                waiting.values().stream().filter(append -> !append.answer.isDone()).forEach(this::sendAlone);
                return;
            }
            // The call's code and details may be about another append. Without them, these appends are in doubt.
            Status status = Status.UNAVAILABLE.withDescription("the call ended before the answer: " + end.getMessage());
            var failure = new Failure(status, ByteString.EMPTY, end.wasSent);
            waiting.values().forEach(append -> append.answer.completeExceptionally(failure));
        }

        private void sendAlone(Waiting append) {
            node.ask(EventsGrpc.getAppendMethod(), append.request, limit).whenComplete((appended, error) -> {
                if (error == null) {
                    append.answer.complete(appended);
                } else {
                    append.answer.completeExceptionally(error);
                }
            });
        }
    }
}
