import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.connector.kafka.source.enumerator.initializer.OffsetsInitializer;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/** A job that writes exactly one invoice for each order. It uses Flink's Kafka connector, and nothing of Anabranch. */
public final class Billing {
    /** Takes the brokers of the region to read in, and those of the region to write in. */
    public static void main(String[] args) throws Exception {
        var flink = StreamExecutionEnvironment.getExecutionEnvironment();
        // Invoices become visible at each checkpoint.
        flink.enableCheckpointing(1_000);
        flink.fromSource(orders(args[0]), WatermarkStrategy.noWatermarks(), "orders")
                .map(Billing::invoice)
                .sinkTo(invoices(args[1]));
        flink.execute("billing");
    }

    static KafkaSource<String> orders(String brokers) {
        return KafkaSource.<String>builder()
                .setBootstrapServers(brokers)
                .setTopics("orders")
                .setGroupId("billing")
                .setStartingOffsets(OffsetsInitializer.earliest())
                .setValueOnlyDeserializer(new SimpleStringSchema())
                .build();
    }

    static String invoice(String order) {
        return "{\"invoice_for\":" + order + "}";
    }

    static KafkaSink<String> invoices(String brokers) {
        return KafkaSink.<String>builder()
                .setBootstrapServers(brokers)
                .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
                .setTransactionalIdPrefix("billing")
                .setRecordSerializer(KafkaRecordSerializationSchema.<String>builder()
                        .setTopic("invoices")
                        .setValueSerializationSchema(new SimpleStringSchema())
                        .build())
                .build();
    }
}
