package anabranch.client;

/** Immutable options of a {@link GroupConsumer}. Each method returns a changed copy. */
public final class ConsumerOptions {
    /** Most events that a node lets a consumer hold. */
    private static final int HELD_MAX = 500;

    final int handlers;
    final boolean upcasts;

    private ConsumerOptions(int handlers, boolean upcasts) {
        this.handlers = handlers;
        this.upcasts = upcasts;
    }

    /** Returns the options of a consumer that handles one event at a time. */
    public static ConsumerOptions defaults() {
        return new ConsumerOptions(1, false);
    }

    /** Handles so many events of different streams at the same time, from 1 to 500, each in a thread. */
    public ConsumerOptions atOnce(int events) {
        if (events < 1 || events > HELD_MAX) {
            throw new IllegalArgumentException("atOnce must be from 1 to " + HELD_MAX + ", but is " + events);
        }
        return new ConsumerOptions(events, upcasts);
    }

    /** Delivers old events in the newest form of their schema. */
    public ConsumerOptions upcast() {
        return new ConsumerOptions(handlers, true);
    }
}
