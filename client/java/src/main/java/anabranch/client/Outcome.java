package anabranch.client;

import anabranch.v1.Settlement;
import com.google.protobuf.ByteString;
import java.time.Duration;

/** Answer of a {@link GroupConsumer.Handler} about its event. */
public final class Outcome {
    private static final int REASON_MAX = 256;
    private static final Duration DELAY_MAX = Duration.ofDays(7);

    private final Settlement wire;

    private Outcome(Settlement.Outcome outcome, String reason, int delayMs) {
        String kept = reason.substring(0, Math.min(reason.length(), REASON_MAX));
        wire = Settlement.newBuilder().setOutcome(outcome).setReason(kept).setDelayMs(delayMs).build();
    }

    /** Acknowledges the event. */
    public static Outcome done() {
        return new Outcome(Settlement.Outcome.DONE, "", 0);
    }

    /** Delivers the event again after the group's own pause. Its stream waits. */
    public static Outcome retry(String reason) {
        return new Outcome(Settlement.Outcome.RETRY, reason, 0);
    }

    /** Delivers the event again after a delay of up to 7 days. It uses up an attempt, as any retry does. */
    public static Outcome retryAfter(Duration delay, String reason) {
        if (delay.compareTo(DELAY_MAX) > 0) {
            throw new IllegalArgumentException("a delay must be at most 7 days, but is " + delay);
        }
        return new Outcome(Settlement.Outcome.RETRY, reason, Times.wireMillis(delay));
    }

    /** Keeps the event as a dead letter. Its stream continues. */
    public static Outcome park(String reason) {
        return new Outcome(Settlement.Outcome.PARK, reason, 0);
    }

    Settlement toWire(ByteString receipt) {
        return wire.toBuilder().setReceipt(receipt).build();
    }
}
