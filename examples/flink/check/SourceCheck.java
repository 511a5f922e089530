import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.functions.MapFunction;
import org.apache.flink.api.common.state.CheckpointListener;
import org.apache.flink.api.common.state.ListState;
import org.apache.flink.api.common.state.ListStateDescriptor;
import org.apache.flink.runtime.state.FunctionInitializationContext;
import org.apache.flink.runtime.state.FunctionSnapshotContext;
import org.apache.flink.streaming.api.checkpoint.CheckpointedFunction;
import org.apache.flink.streaming.api.functions.sink.v2.DiscardingSink;

/**
 * A job with {@link AnabranchSource} that is moved from us to eu and on to asia. It must see each event once.
 *
 * <p>Each region writes 1,000 events while the others are down. So each has its own events first, and a position in one
 * region's order would be wrong in the next.
 */
final class SourceCheck {
    private static final List<String> REGIONS = List.of("us", "eu", "asia");

    /** The numbers in the last complete checkpoint. */
    private static volatile List<Integer> checkpointed = List.of();
    /** The count of numbers that the task got back after its failure. */
    private static volatile int restored;
    private static volatile boolean failed;

    static String run() throws Exception {
        Check.cluster("kill us eu");
        Check.append("asia", "carts", 2_000, 3_000);
        Check.cluster("kill asia");
        Check.cluster("start eu");
        Check.append("eu", "carts", 1_000, 2_000);
        Check.cluster("kill eu");
        Check.cluster("start us");
        Check.append("us", "carts", 0, 1_000);

        var flink = Check.flink();
        var source = new AnabranchSource("carts", REGIONS.stream().map(Check::endpoint).toList());
        flink.fromSource(source, WatermarkStrategy.noWatermarks(), "carts")
                .map(new Collect())
                .setParallelism(1)
                .sinkTo(new DiscardingSink<>());
        var job = flink.executeAsync();
        expect(1_000);

        // The task kills us and itself in the middle of the events of eu.
        Check.cluster("start eu");
        expect(2_000);
        Check.equal("the task continued from a checkpoint", true, restored >= 1_000 && restored <= 1_500);

        // Now only the node dies. Before that, asia must get the events that the cursor covers.
        Check.cluster("start asia");
        expect(3_000);
        Check.cluster("await asia carts 3000");
        Check.cluster("kill eu");
        Check.append("asia", "carts", 3_000, 4_000);
        expect(4_000);

        job.cancel().get();
        Check.cluster("start us eu");
        return "4000 events, each once; read in us, after a killed task in eu, after a killed node in asia";
    }

    /** Waits until a checkpoint holds the numbers below `end`, and fails if it holds any of them twice. */
    private static void expect(int end) throws Exception {
        Check.eventually(end + " events are in a checkpoint", () -> checkpointed.size() >= end);
        var numbers = checkpointed;
        Check.equal("events", end, numbers.size());
        Check.equal("different events", (long) end, numbers.stream().filter(one -> one < end).distinct().count());
    }

    /** A task that keeps all numbers in Flink's state, and fails once. */
    private static final class Collect implements MapFunction<Event, Integer>, CheckpointedFunction, CheckpointListener {
        private final List<Integer> numbers = new ArrayList<>();
        private final Map<Long, List<Integer>> snapshots = new HashMap<>();
        private transient ListState<Integer> state;

        @Override
        public Integer map(Event event) throws Exception {
            int number = Integer.parseInt(new String(event.payload(), UTF_8));
            if (numbers.size() == 1_500 && !failed) {
                failed = true;
                Check.cluster("await eu carts 2000");
                Check.cluster("kill us");
                throw new IllegalStateException("this task fails on purpose");
            }
            numbers.add(number);
            return number;
        }

        @Override
        public void initializeState(FunctionInitializationContext context) throws Exception {
            state = context.getOperatorStateStore().getListState(new ListStateDescriptor<>("numbers", Integer.class));
            state.get().forEach(numbers::add);
            restored = numbers.size();
        }

        @Override
        public void snapshotState(FunctionSnapshotContext context) throws Exception {
            state.update(numbers);
            snapshots.put(context.getCheckpointId(), List.copyOf(numbers));
        }

        @Override
        public void notifyCheckpointComplete(long checkpoint) {
            checkpointed = snapshots.getOrDefault(checkpoint, checkpointed);
        }
    }
}
