package anabranch.client;

import anabranch.v1.FetchRequest;
import anabranch.v1.FetchResponse;
import anabranch.v1.GroupsGrpc;
import anabranch.v1.Refusal;
import anabranch.v1.SettleRequest;
import anabranch.v1.SettleResponse;
import anabranch.v1.Settlement;
import com.google.protobuf.ByteString;
import io.grpc.MethodDescriptor;
import java.security.SecureRandom;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CancellationException;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.function.BooleanSupplier;
import java.util.function.Function;

/**
 * Running consumer of a group. It reconnects without a time limit. Its threads are daemons, so a program that only
 * consumes must call {@link #await}. Close the consumer before its client.
 */
public final class GroupConsumer implements AutoCloseable {
    /** Pause between the calls of a busy consumer, and after a failed call. A new leader waits only 300 ms. */
    private static final long PAUSE = 100 * Times.MILLISECOND;
    /** A fetch may wait for a second. */
    private static final long ATTEMPT_MIN = 2 * Times.SECOND;

    private final Calls calls;
    private final Handler handler;
    private final int atOnce;
    private final String group;
    private final CountDownLatch ended = new CountDownLatch(1);
    private final Set<Thread> handling = ConcurrentHashMap.newKeySet();
    /** Lock of all fields below. */
    private final Object lock = new Object();
    private final FetchRequest.Builder fetch;
    private final Set<ByteString> held = new HashSet<>();
    /** Outcomes that wait for the call in progress. It is null while there is no such call. */
    private List<Settlement> unsent;
    private boolean isStopping;
    private boolean hasGap;
    private Throwable error;
    private boolean isErrorThrown;

    /** Code that handles the events of a group. */
    @FunctionalInterface
    public interface Handler {
        /**
         * Handles one event. It runs at the same time only for events of different streams.
         *
         * @throws Exception to retry the event, with the exception as the reason
         */
        Outcome handle(Delivery delivery) throws Exception;
    }

    GroupConsumer(Calls calls, String group, ConsumerOptions options, Handler handler) {
        this.calls = calls;
        this.group = group;
        this.handler = handler;
        atOnce = options.handlers;
        fetch = FetchRequest.newBuilder()
                .setGroup(group).setMember(new SecureRandom().nextLong()).setUpcast(options.upcasts);
    }

    /** Asks the consumer to finish its present events and to leave the group. It does not wait. */
    public void stop() {
        synchronized (lock) {
            isStopping = true;
            lock.notifyAll();
        }
    }

    /**
     * Waits until the consumer has ended, after {@link #stop} or an error. An interrupt stops the consumer.
     *
     * @throws RefusedException if that has ended the consumer, or if no node answered while it stopped
     */
    public void await() {
        try {
            ended.await();
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
            stop();
            throw new CancellationException("the thread is interrupted");
        }
        synchronized (lock) {
            if (error != null) {
                isErrorThrown = true;
                throw Task.unchecked(error);
            }
        }
    }

    /** Stops the consumer, and does as {@link #await}, unless a handler calls this or the error was thrown before. */
    @Override
    public void close() {
        stop();
        synchronized (lock) {
            if (isErrorThrown || handling.contains(Thread.currentThread())) {
                return;
            }
        }
        await();
    }

    void run() {
        guarded(() -> {
            while (awaitTurn()) {
                fetch().forEach(this::begin);
            }
            // A call without receipts gives back an event that came too late, or whose answer was lost.
            fetch();
        });
        boolean isHandling = true;
        while (isHandling) {
            isHandling = awaitTurn();
        }
        ended.countDown();
    }

    private void guarded(Runnable work) {
        try {
            work.run();
        } catch (RuntimeException | Error thrown) {
            synchronized (lock) {
                error = error == null ? thrown : error;
                stop();
            }
        }
    }

    /** Waits for a free handler, but only briefly, because a fetch also tells the leader that the events are held. */
    private boolean awaitTurn() {
        synchronized (lock) {
            if (credits() == 0 && !hasEnded()) {
                pause(PAUSE);
            }
            return !hasEnded();
        }
    }

    private void pause(long nanos) {
        synchronized (lock) {
            try {
                TimeUnit.NANOSECONDS.timedWait(lock, nanos);
            } catch (InterruptedException interrupted) {
                stop();
            }
        }
    }

    private void log(String text) {
        System.getLogger("anabranch").log(System.Logger.Level.WARNING, "group " + group + ": " + text);
    }

    private int credits() {
        return isStopping ? 0 : atOnce - held.size();
    }

    private boolean hasEnded() {
        return isStopping && held.isEmpty();
    }

    private List<anabranch.v1.Delivery> fetch() {
        try {
            FetchResponse answer = repeat(GroupsGrpc.getFetchMethod(), token -> {
                synchronized (lock) {
                    return fetch.setNumber(fetch.getNumber() + 1).clearHeld().addAllHeld(held)
                            .setCredits(credits()).setAtOnce(credits() == 0).setSessionToken(token).build();
                }
            }, FetchResponse::getSessionToken, this::hasEnded);
            if (!answer.getGap().isEmpty() && !hasGap) {
                log("retention has deleted events of " + answer.getGap() + " before they were handled");
            }
            hasGap = !answer.getGap().isEmpty();
            return answer.getDeliveriesList();
        } catch (GroupRefusedException refused) {
            if (refused.why() != Refusal.Group.Why.FULL) {
                throw refused;
            }
            pause(PAUSE);
            return List.of();
        }
    }

    private void begin(anabranch.v1.Delivery wire) {
        synchronized (lock) {
            if (isStopping || !held.add(wire.getReceipt())) {
                return;
            }
        }
        calls.threads().pool.execute(() -> {
            Settlement[] settlement = {null};
            handling.add(Thread.currentThread());
            guarded(() -> settlement[0] = handle(wire).toWire(wire.getReceipt()));
            handling.remove(Thread.currentThread());
            // A handler's interrupt must not cancel the acknowledgements of others.
            Thread.interrupted();
            if (settlement[0] == null) {
                free(List.of(wire.getReceipt()));
            } else {
                settle(settlement[0]);
            }
        });
    }

    private Outcome handle(anabranch.v1.Delivery wire) {
        try {
            return handler.handle(new Delivery(Event.of(wire.getEvent()), wire.getAttempt(), group, wire.getReceipt()));
        } catch (Exception failed) {
            return Outcome.retry(failed.toString());
        }
    }

    /** Leaves an outcome to the thread that is sending, or else becomes that thread. */
    private void settle(Settlement settlement) {
        synchronized (lock) {
            if (unsent != null) {
                unsent.add(settlement);
                return;
            }
            unsent = new ArrayList<>();
        }
        List<Settlement> batch = List.of(settlement);
        while (!batch.isEmpty()) {
            // This has no effect if a time-out or an append with `done` has ended the attempt.
            var request = SettleRequest.newBuilder().setGroup(group).addAllSettlements(batch);
            guarded(() -> {
                SettleResponse answer = repeat(GroupsGrpc.getSettleMethod(),
                        token -> request.setSessionToken(token).build(), SettleResponse::getSessionToken, () -> isStopping);
                if (answer.getRefusedList().stream().anyMatch(each -> each.getWhy() == Refusal.Group.Why.NOT_OWNER)) {
                    log("a handler has ended too late, so its event comes again");
                }
            });
            synchronized (lock) {
                free(batch.stream().map(Settlement::getReceipt).toList());
                batch = unsent;
                unsent = batch.isEmpty() ? null : new ArrayList<>();
            }
        }
    }

    private void free(List<ByteString> receipts) {
        synchronized (lock) {
            receipts.forEach(held::remove);
            lock.notifyAll();
        }
    }

    private <Q, A> A repeat(
            MethodDescriptor<Q, A> method, Function<ByteString, Q> request, Function<A, ByteString> tokenOf,
            BooleanSupplier givesUp) {
        while (true) {
            try {
                return calls.threads().blocking(task -> {
                    Attempts attempts = calls.reading(task, null);
                    attempts.pauseMax = PAUSE;
                    attempts.limit = Math.max(attempts.limit, ATTEMPT_MIN);
                    return calls.call(attempts, method, request, tokenOf);
                });
            } catch (UnavailableException unavailable) {
                synchronized (lock) {
                    if (givesUp.getAsBoolean()) {
                        throw unavailable;
                    }
                    pause(Math.max(PAUSE, unavailable.retryAfter()));
                }
            }
        }
    }
}
