package anabranch.client;

import anabranch.v1.AppendCondition;
import anabranch.v1.AppendRequest;
import anabranch.v1.Expectation;
import com.google.protobuf.ByteString;
import java.time.Duration;
import java.util.function.Consumer;

/** Immutable options of an append. Each method returns a changed copy. */
public final class AppendOptions {
    private static final AppendOptions DEFAULTS = new AppendOptions(AppendRequest.getDefaultInstance());

    // Only a method that makes a copy sets these fields.
    boolean expectsElsewhere;
    boolean retriesElsewhere;
    boolean failsFast;
    private boolean isStrict;
    private long timeout;
    private final AppendRequest request;

    private AppendOptions(AppendRequest request) {
        this.request = request;
    }

    /** Returns the options of an append without conditions, which one region acknowledges. */
    public static AppendOptions defaults() {
        return DEFAULTS;
    }

    /** Refuses the append unless the stream's last event has this revision. */
    public AppendOptions expectRevision(String stream, long revision) {
        if (revision < 0) {
            throw new IllegalArgumentException("a revision must not be negative, but is " + revision);
        }
        return expect(Expectation.newBuilder().setStream(stream).setRevision(revision));
    }

    /** Refuses the append if the stream has events. */
    public AppendOptions expectNoStream(String stream) {
        return expect(Expectation.newBuilder().setStream(stream).setNoStream(Expectation.NoStream.newBuilder()));
    }

    /** Refuses the append if the stream has no events. */
    public AppendOptions expectExists(String stream) {
        return expect(Expectation.newBuilder().setStream(stream).setExists(Expectation.Exists.newBuilder()));
    }

    /** Refuses the append if an event matches the query, unless the cursor covers it. The cursor may be empty. */
    public AppendOptions condition(EventQuery query, ByteString after) {
        var condition = AppendCondition.newBuilder().setQuery(query.wire).setAfter(after);
        return expect(Expectation.newBuilder().setCondition(condition));
    }

    /** Refuses an append with a condition, unless a home checks that condition for all regions. */
    public AppendOptions strict() {
        AppendOptions copy = copy();
        copy.isStrict = true;
        return copy;
    }

    /** Acknowledges an event of a group in the same write, or throws {@link GroupRefusedException}. */
    public AppendOptions done(Delivery delivery) {
        if (request.hasDone() && !request.getDone().getGroup().equals(delivery.group())) {
            throw new IllegalArgumentException("an append can acknowledge the events of only one group");
        }
        return with(it -> it.getDoneBuilder().setGroup(delivery.group()).addReceipts(delivery.receipt()));
    }

    /** Waits for up to {@code within} until so many regions hold the events, counting the one that writes. */
    public AppendOptions regions(int count, Duration within) {
        return with(it -> it.setRegions(count).setRegionsDeadlineMs(count > 1 ? Times.wireMillis(within) : 0));
    }

    /**
     * Says that events with these ids may have been sent so long ago, for example before a restart. If you do not know
     * the time, pass {@code ChronoUnit.FOREVER.getDuration()}.
     */
    public AppendOptions firstSentAgo(Duration age) {
        return with(it -> it.setFirstSentMsAgo(Times.millis(age)));
    }

    /** Takes from a bounded counter only what the region has the rights for. */
    public AppendOptions ownRightsOnly() {
        return with(it -> it.setOwnRightsOnly(true));
    }

    /** Replaces the client's time-out for this call. */
    public AppendOptions timeout(Duration time) {
        AppendOptions copy = copy();
        copy.timeout = Math.max(1, Times.nanos(time));
        return copy;
    }

    /** Lets an append with an expectation move to a fallback region. Without a home, both regions may accept one. */
    public AppendOptions expectElsewhere() {
        AppendOptions copy = copy();
        copy.expectsElsewhere = true;
        return copy;
    }

    /** Lets an append that may have been written move to a fallback region, which may write it again. */
    public AppendOptions retryElsewhere() {
        AppendOptions copy = copy();
        copy.retriesElsewhere = true;
        return copy;
    }

    /** Fails at once if the node is overloaded or the home is away, or when the client leaves the append's region. */
    public AppendOptions failFast() {
        AppendOptions copy = copy();
        copy.failsFast = true;
        return copy;
    }

    long timeoutOr(long usual) {
        return timeout == 0 ? usual : timeout;
    }

    boolean hasExpectations() {
        return request.getExpectationsCount() > 0;
    }

    AppendRequest.Builder toRequest() {
        AppendRequest.Builder builder = request.toBuilder();
        if (isStrict) {
            builder.getExpectationsBuilderList().stream().filter(Expectation.Builder::hasCondition).findAny()
                    .orElseThrow(() -> new IllegalArgumentException("strict needs a condition, or an update by query"))
                    .getConditionBuilder().setStrict(true);
        }
        return builder;
    }

    private AppendOptions expect(Expectation.Builder expectation) {
        return with(it -> it.addExpectations(expectation));
    }

    private AppendOptions copy() {
        return with(it -> {});
    }

    private AppendOptions with(Consumer<AppendRequest.Builder> change) {
        AppendRequest.Builder changed = request.toBuilder();
        change.accept(changed);
        var copy = new AppendOptions(changed.build());
        copy.expectsElsewhere = expectsElsewhere;
        copy.retriesElsewhere = retriesElsewhere;
        copy.failsFast = failsFast;
        copy.isStrict = isStrict;
        copy.timeout = timeout;
        return copy;
    }
}
