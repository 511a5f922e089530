import java.io.IOException;
import java.util.concurrent.atomic.AtomicReference;

/** A point in the life of a transaction at which a fault can strike. The task waits while it does. */
enum Moment {
    /** The task is in the middle of its records. */
    IN_MAP,
    /** The records are flushed, but their checkpoint is not complete. After a failure, Flink writes them again. */
    AFTER_FLUSH,
    /** The checkpoint is complete, so Flink never writes the records again. If the node forgets them, they are lost. */
    BEFORE_COMMIT,
    /** The node has confirmed the commit. After a failure, Flink repeats it. */
    AFTER_COMMIT;

    interface Fault {
        void strike() throws IOException;
    }

    private final AtomicReference<Fault> planned = new AtomicReference<>();

    /** Makes a fault strike once, when a task next reaches this moment. */
    void plan(Fault fault) {
        planned.set(fault);
    }

    boolean hasStruck() {
        return planned.get() == null;
    }

    void reached() throws IOException {
        var fault = planned.getAndSet(null);
        if (fault != null) {
            fault.strike();
        }
    }
}
