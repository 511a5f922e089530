import java.util.List;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.api.java.tuple.Tuple2;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/** A job that counts the events of each stream of the category `orders`, and prints each new count. */
public final class Tally {
    /** Takes addresses of nodes, in any regions. The nearest should come first. */
    public static void main(String[] endpoints) throws Exception {
        var flink = StreamExecutionEnvironment.getExecutionEnvironment();
        flink.enableCheckpointing(1_000);
        flink.fromSource(new AnabranchSource("orders", List.of(endpoints)), WatermarkStrategy.noWatermarks(), "orders")
                .map(event -> Tuple2.of(event.stream(), 1L), Types.TUPLE(Types.STRING, Types.LONG))
                .keyBy(count -> count.f0)
                .sum(1)
                .print();
        flink.execute("tally");
    }
}
