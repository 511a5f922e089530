import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.atomic.AtomicReference;
import org.apache.flink.api.connector.source.Boundedness;
import org.apache.flink.api.connector.source.Source;
import org.apache.flink.api.connector.source.SourceOutput;
import org.apache.flink.api.connector.source.SourceReader;
import org.apache.flink.api.connector.source.SourceReaderContext;
import org.apache.flink.api.connector.source.SourceSplit;
import org.apache.flink.api.connector.source.SplitEnumerator;
import org.apache.flink.api.connector.source.SplitEnumeratorContext;
import org.apache.flink.connector.base.source.reader.SingleThreadMultiplexSourceReaderBase;
import org.apache.flink.core.io.SimpleVersionedSerializer;

/**
 * A Flink source that follows one category. Its whole state in a checkpoint is an Anabranch cursor.
 *
 * <p>Regions receive events in different orders. A cursor names the events that were read, not a place in one order.
 * So a job can continue from a checkpoint in any region, and no event is skipped or repeated.
 */
public final class AnabranchSource implements Source<Event, AnabranchSource.Cursor, Optional<AnabranchSource.Cursor>> {
    private static final long serialVersionUID = 1;

    private final String category;
    private final List<String> endpoints;

    /** Takes addresses such as `http://127.0.0.1:7101`. The source reads from the first one that answers. */
    public AnabranchSource(String category, List<String> endpoints) {
        this.category = category;
        this.endpoints = new ArrayList<>(endpoints);
    }

    /** The only split of the source. Empty bytes mean the start of the category. */
    public record Cursor(byte[] bytes) implements SourceSplit {
        @Override
        public String splitId() {
            return "cursor";
        }
    }

    @Override
    public Boundedness getBoundedness() {
        return Boundedness.CONTINUOUS_UNBOUNDED;
    }

    @Override
    public SourceReader<Event, Cursor> createReader(SourceReaderContext context) {
        return new Reader(category, endpoints, context);
    }

    @Override
    public SplitEnumerator<Cursor, Optional<Cursor>> createEnumerator(SplitEnumeratorContext<Cursor> context) {
        return new Enumerator(context, Optional.of(new Cursor(new byte[0])));
    }

    @Override
    public SplitEnumerator<Cursor, Optional<Cursor>> restoreEnumerator(
            SplitEnumeratorContext<Cursor> context, Optional<Cursor> unassigned) {
        return new Enumerator(context, unassigned);
    }

    @Override
    public SimpleVersionedSerializer<Cursor> getSplitSerializer() {
        return new SimpleVersionedSerializer<>() {
            @Override
            public int getVersion() {
                return 1;
            }

            @Override
            public byte[] serialize(Cursor cursor) {
                return cursor.bytes();
            }

            @Override
            public Cursor deserialize(int version, byte[] bytes) {
                return new Cursor(bytes);
            }
        };
    }

    @Override
    public SimpleVersionedSerializer<Optional<Cursor>> getEnumeratorCheckpointSerializer() {
        return new SimpleVersionedSerializer<>() {
            @Override
            public int getVersion() {
                return 1;
            }

            @Override
            public byte[] serialize(Optional<Cursor> unassigned) {
                return unassigned.map(cursor -> Proto.bytes(1, cursor.bytes())).orElse(new byte[0]);
            }

            @Override
            public Optional<Cursor> deserialize(int version, byte[] bytes) {
                return new Proto(bytes).repeated(1).stream().findFirst().map(Cursor::new);
            }
        };
    }

    /** The part that runs in a task, and holds the cursor of the events that it has emitted. */
    private static final class Reader
            extends SingleThreadMultiplexSourceReaderBase<Fetcher.Batch, Event, Cursor, AtomicReference<Cursor>> {
        Reader(String category, List<String> endpoints, SourceReaderContext context) {
            super(() -> new Fetcher(category, endpoints), Reader::emit, context.getConfiguration(), context);
        }

        /** Emits a whole batch. No checkpoint can happen during this call, so the cursor always matches the output. */
        private static void emit(Fetcher.Batch batch, SourceOutput<Event> output, AtomicReference<Cursor> state) {
            batch.events().forEach(event -> output.collect(event, event.unixMs()));
            state.set(batch.cursor());
        }

        @Override
        public void start() {
            if (getNumberOfCurrentlyAssignedSplits() == 0) {
                context.sendSplitRequest();
            }
        }

        @Override
        protected AtomicReference<Cursor> initializedState(Cursor cursor) {
            return new AtomicReference<>(cursor);
        }

        @Override
        protected Cursor toSplitType(String splitId, AtomicReference<Cursor> state) {
            return state.get();
        }

        @Override
        protected void onSplitFinished(Map<String, AtomicReference<Cursor>> finished) {}
    }

    /** The part that gives the cursor to the first reader that asks. The other readers end. */
    private static final class Enumerator implements SplitEnumerator<Cursor, Optional<Cursor>> {
        private final SplitEnumeratorContext<Cursor> context;
        private Optional<Cursor> unassigned;

        Enumerator(SplitEnumeratorContext<Cursor> context, Optional<Cursor> unassigned) {
            this.context = context;
            this.unassigned = unassigned;
        }

        @Override
        public void handleSplitRequest(int reader, String host) {
            unassigned.ifPresent(cursor -> context.assignSplit(cursor, reader));
            unassigned = Optional.empty();
            context.signalNoMoreSplits(reader);
        }

        @Override
        public void addSplitsBack(List<Cursor> cursors, int reader) {
            cursors.forEach(cursor -> unassigned = Optional.of(cursor));
        }

        @Override
        public Optional<Cursor> snapshotState(long checkpoint) {
            return unassigned;
        }

        @Override
        public void start() {}

        @Override
        public void addReader(int reader) {}

        @Override
        public void close() {}
    }
}
