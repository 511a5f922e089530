package anabranch.client;

import static anabranch.client.MockNode.next;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import anabranch.v1.AppendManyResponse;
import anabranch.v1.AppendRequest;
import anabranch.v1.AppendResponse;
import anabranch.v1.ReadResponse;
import anabranch.v1.Refusal;
import com.google.protobuf.ByteString;
import io.grpc.Status;
import java.io.IOException;
import java.time.Duration;
import java.time.temporal.ChronoUnit;
import java.util.List;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** Rules that real nodes cannot be made to show on demand. */
@Timeout(value = 60, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
class ClientTest {
    private static final NewEvent EVENT = NewEvent.json("order-1", "Placed", "{}");
    private static final AppendResponse WRITTEN = AppendResponse.newBuilder().setPosition(7).build();
    private static final Refusal.Builder CONFLICT =
            Refusal.newBuilder().setWrongRevisions(Refusal.WrongRevisions.getDefaultInstance());

    private final MockNode node = new MockNode();
    private Client client;

    @BeforeEach
    void connect() throws IOException {
        Duration patient = Duration.ofMinutes(1);
        client = Client.builder().region("eu", node.start())
                .timeout(patient).attemptTimeout(patient).regionPatience(patient).build();
    }

    @AfterEach
    void disconnect() {
        client.close();
        node.stop();
    }

    @Test
    void retriesAnAppendOfABrokenSharedCallWithItsKeyAndAge() throws InterruptedException {
        var append = sharedAppend();
        var first = next(node.shared);
        first.fail(Status.INTERNAL);
        var second = next(node.appends).request();
        assertEquals(first.request().getAppend().getProducer(), second.getProducer());
        assertTrue(second.getFirstSentMsAgo() > 0);
        assertFalse(append.isDone());
    }

    @Test
    void doesNotTakeTheRefusalOfASharedCallForThatOfItsAppend() throws InterruptedException {
        var append = sharedAppend();
        next(node.shared).refuse(Status.Code.FAILED_PRECONDITION, CONFLICT);
        next(node.appends).refuse(Status.Code.FAILED_PRECONDITION, CONFLICT);
        var unknown = errorOf(append, UnknownOutcomeException.class);
        assertInstanceOf(ConflictException.class, unknown.getCause());
        assertTrue(unknown.retryKey().isPresent());
    }

    @Test
    void reportsTheRefusalOfOneSharedAppend() throws InterruptedException {
        var append = sharedAppend();
        var call = next(node.shared);
        var status = MockNode.status(Status.Code.FAILED_PRECONDITION, CONFLICT);
        var failed = AppendManyResponse.Failed.newBuilder().setCode(status.getCode()).setDetails(status.toByteString());
        call.answer(AppendManyResponse.newBuilder().setNumber(call.request().getNumber()).setFailed(failed).build());
        errorOf(append, ConflictException.class);
    }

    @Test
    void sendsAnAppendAloneIfAProxyRefusesSharedCalls() throws InterruptedException {
        var append = sharedAppend();
        next(node.shared).fail(Status.UNIMPLEMENTED);
        var alone = next(node.appends);
        assertEquals(0, alone.request().getFirstSentMsAgo());
        alone.answer(WRITTEN);
        assertEquals(7, append.join().position());
    }

    @Test
    void givesNoKeyForAForgottenAppend() throws InterruptedException {
        var options = AppendOptions.defaults().firstSentAgo(ChronoUnit.FOREVER.getDuration());
        var append = client.appendAsync(List.of(EVENT), options);
        var call = next(node.appends);
        assertTrue(call.request().getFirstSentMsAgo() > System.currentTimeMillis());
        call.refuse(Status.Code.FAILED_PRECONDITION, Refusal.newBuilder().setForgotten(Refusal.Forgotten.newBuilder()));
        assertTrue(errorOf(append, ForgottenException.class).retryKey().isEmpty());
    }

    @Test
    void endsAnInterruptedAppendAsUnknownAndKeepsTheInterrupt() throws InterruptedException {
        var outcome = new CompletableFuture<RetryKey>();
        var caller = new Thread(() -> {
            try {
                client.append(EVENT);
            } catch (UnknownOutcomeException unknown) {
                outcome.complete(Thread.interrupted() ? unknown.retryKey().orElseThrow() : null);
            }
        });
        caller.start();
        AppendRequest first = next(node.appends).request();
        caller.interrupt();
        var retry = client.retryAsync(outcome.join());
        var second = next(node.appends);
        assertEquals(first.getProducer(), second.request().getProducer());
        second.answer(WRITTEN);
        assertEquals(7, retry.join().position());
    }

    @Test
    void endsItsCallsAndThreadsWhenItIsClosed() throws InterruptedException {
        var append = client.appendAsync(EVENT);
        next(node.appends);
        client.close();
        errorOf(append, UnknownOutcomeException.class);
        assertThrows(CancellationException.class, () -> client.append(EVENT));
        for (Thread thread : Thread.getAllStackTraces().keySet()) {
            if (thread.getName().equals("anabranch-client")) {
                thread.join(30_000);
                assertFalse(thread.isAlive());
            }
        }
    }

    @Test
    void letsACallbackBlockOnTheClient() throws InterruptedException {
        var both = client.appendAsync(EVENT).thenApply(first -> client.append(EVENT));
        next(node.appends).answer(WRITTEN);
        next(node.appends).answer(WRITTEN);
        assertEquals(7, both.join().position());
    }

    @Test
    void resumesASubscriptionThatTheNodeEndsAndStopsItAtClose() throws InterruptedException {
        ByteString cursor = ByteString.copyFromUtf8("place");
        Feed<Batch> feed = client.follow(Read.all().fromEnd());
        var batches = CompletableFuture.supplyAsync(() -> feed.stream().toList());
        next(node.reads).answer(ReadResponse.newBuilder().setCursor(cursor).build());
        assertEquals(cursor, next(node.reads).request().getCursor());
        feed.close();
        assertEquals(List.of(cursor), batches.join().stream().map(Batch::cursor).toList());
    }

    @Test
    void neverShowsAFailedReadAsComplete() throws InterruptedException {
        Feed<Event> feed = client.read(Read.all());
        var events = CompletableFuture.supplyAsync(() -> feed.stream().toList());
        next(node.reads).fail(Status.DATA_LOSS);
        errorOf(events, RefusedException.class);
        assertThrows(RefusedException.class, feed::hasNext);
    }

    @Test
    void makesOnlyAConditionStrict() throws InterruptedException {
        var strict = AppendOptions.defaults().strict();
        client.appendAsync(List.of(EVENT), strict.condition(EventQuery.all(), ByteString.EMPTY));
        assertTrue(next(node.appends).request().getExpectations(0).getCondition().getStrict());
        assertThrows(IllegalArgumentException.class, () -> client.append(List.of(EVENT), strict.expectExists("order-1")));
    }

    @Test
    void sendsNoPasswordWithoutTls() {
        var builder = Client.builder().region("eu", "http://127.0.0.1:1").password("ada", "correct horse");
        assertThrows(IllegalArgumentException.class, builder::build);
    }

    @Test
    void countsTheBadEventsOfOrderedFields() {
        var wire = anabranch.v1.Aggregate.newBuilder();
        wire.getOrderedBuilder().setTentativeBadEvents(1);
        assertEquals(1, Aggregate.of(wire.build(), ByteString.EMPTY).badEvents());
        assertEquals(1, Aggregate.of(wire.setBadEvents(1).build(), ByteString.EMPTY).badEvents());
        assertEquals(1, Aggregate.of(wire.clearOrdered().build(), ByteString.EMPTY).badEvents());
    }

    /** Starts an append that is shared, because one has succeeded and enough others wait. */
    private CompletableFuture<Appended> sharedAppend() throws InterruptedException {
        var first = client.appendAsync(EVENT);
        next(node.appends).answer(WRITTEN);
        first.join();
        for (int waiting = 0; waiting < SharedAppends.SHARE_FROM; waiting++) {
            client.appendAsync(EVENT);
            next(node.appends);
        }
        return client.appendAsync(EVENT);
    }

    private static <E extends Throwable> E errorOf(CompletableFuture<?> call, Class<E> kind) {
        return assertInstanceOf(kind, assertThrows(CompletionException.class, call::join).getCause());
    }
}
