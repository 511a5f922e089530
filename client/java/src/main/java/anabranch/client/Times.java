package anabranch.client;

import java.time.Duration;

/** Conversions of times. Inside the client, a bare number is in nanoseconds. */
final class Times {
    static final long MILLISECOND = 1_000_000;
    static final long SECOND = 1000 * MILLISECOND;
    /** About 30 years. A sum of a few such times does not overflow. */
    static final long FOREVER = 1_000_000_000 * SECOND;
    private static final long UINT32_MAX = 0xFFFF_FFFFL;

    private Times() {}

    static long nanos(Duration time) {
        return checked(time).getSeconds() >= FOREVER / SECOND ? FOREVER : time.toNanos();
    }

    /** Rounds up. The result leaves room for adding an elapsed time. */
    static long millis(Duration time) {
        long most = Long.MAX_VALUE / 2;
        return checked(time).getSeconds() >= most / 1000 ? most : time.plusNanos(MILLISECOND - 1).toMillis();
    }

    /** Returns milliseconds for an unsigned 32-bit field, in which 0 would stand for a default. */
    static int wireMillis(Duration time) {
        return (int) Math.max(1, Math.min(millis(time), UINT32_MAX));
    }

    static long since(long moment) {
        return System.nanoTime() - moment;
    }

    private static Duration checked(Duration time) {
        if (time.isNegative()) {
            throw new IllegalArgumentException("a time must not be negative, but is " + time);
        }
        return time;
    }
}
