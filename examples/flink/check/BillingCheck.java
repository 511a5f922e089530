import java.io.IOException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.IntStream;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.functions.MapFunction;
import org.apache.flink.core.execution.JobClient;
import org.apache.flink.runtime.state.FunctionInitializationContext;
import org.apache.flink.runtime.state.FunctionSnapshotContext;
import org.apache.flink.streaming.api.checkpoint.CheckpointedFunction;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;

/** {@link Billing}, reading in us and writing in eu, with one fault in each round. Invoices are counted in asia. */
final class BillingCheck {
    private static final int ROUND = 500;
    private static final AtomicInteger MAPPED = new AtomicInteger();

    private final List<String> invoices = new ArrayList<>();
    private final KafkaConsumer<String, String> consumer;
    private final JobClient job;
    private int orders;

    private BillingCheck(KafkaConsumer<String, String> consumer, JobClient job) {
        this.consumer = consumer;
        this.job = job;
    }

    static String run() throws Exception {
        try (var admin = ClientCheck.admin("eu")) {
            admin.createTopics(List.of(new NewTopic("invoices", 2, (short) 1))).all().get();
        }
        // A category is a topic from its first event on.
        Check.append("asia", "orders", 0, ROUND);
        Check.cluster("await us orders " + ROUND);

        var flink = Check.flink();
        flink.fromSource(Billing.orders(Check.brokers("us")), WatermarkStrategy.noWatermarks(), "orders")
                .map(new FaultyMap())
                .sinkTo(new FaultySink(Billing.invoices(Check.brokers("eu"))));
        try (var consumer = ClientCheck.consumer("asia", null)) {
            consumer.assign(List.of(new TopicPartition("invoices", 0), new TopicPartition("invoices", 1)));
            return new BillingCheck(consumer, flink.executeAsync()).rounds();
        }
    }

    private String rounds() throws Exception {
        orders = ROUND;
        expectInvoices("no fault");
        round("a task dies", Moment.IN_MAP, BillingCheck::killTask);
        // The node holds records that must never become visible.
        round("a task dies after a flush", Moment.AFTER_FLUSH, BillingCheck::killTask);
        round("the node dies before a commit", Moment.BEFORE_COMMIT, BillingCheck::killNode);
        // A new producer commits, with the id and the epoch from the checkpoint.
        round("node and task die before a commit", Moment.BEFORE_COMMIT, BillingCheck::killBoth);
        // A new producer repeats the commit.
        round("node and task die after a commit", Moment.AFTER_COMMIT, BillingCheck::killBoth);
        // An invoice that was written twice would arrive before those of this round.
        round("nothing dies", Moment.IN_MAP, () -> {});

        try (var admin = ClientCheck.admin("asia")) {
            // Without new records, Flink takes 10 s to commit the offsets of the last round.
            Check.eventually("asia has the group's offsets", () -> ClientCheck.committed(admin, "billing") >= orders - ROUND);
        }
        job.cancel().get();
        var stored = consumer.endOffsets(consumer.assignment()).values().stream().mapToLong(end -> end).sum();
        Check.equal("records in the topic", (long) orders, stored);
        return orders + " invoices, each once, from " + MAPPED + " calls of the map; 4 killed tasks, 3 killed nodes";
    }

    private void round(String name, Moment moment, Moment.Fault fault) throws Exception {
        moment.plan(fault);
        Check.append("asia", "orders", orders, orders + ROUND);
        orders += ROUND;
        expectInvoices(name);
        Check.eventually(name, moment::hasStruck);
    }

    private void expectInvoices(String round) throws Exception {
        Check.eventually(round + ": all invoices arrive", () -> {
            if (job.getJobExecutionResult().isDone()) {
                job.getJobExecutionResult().get();
            }
            consumer.poll(Duration.ofMillis(100)).forEach(record -> invoices.add(record.value()));
            return invoices.size() >= orders;
        });
        var missing = new HashSet<>(IntStream.range(0, orders).mapToObj(order -> Billing.invoice("" + order)).toList());
        invoices.forEach(missing::remove);
        Check.equal(round + ": invoices", orders, invoices.size());
        Check.equal(round + ": missing invoices", 0, missing.size());
    }

    private static void killTask() throws IOException {
        throw new IOException("this task fails on purpose");
    }

    private static void killNode() throws IOException {
        Check.cluster("restart eu");
    }

    private static void killBoth() throws IOException {
        killNode();
        killTask();
    }

    private static final class FaultyMap implements MapFunction<String, String>, CheckpointedFunction {
        private boolean wrote;

        @Override
        public String map(String order) throws IOException {
            if (Integer.parseInt(order) % ROUND == ROUND / 2) {
                Moment.IN_MAP.reached();
            }
            MAPPED.incrementAndGet();
            wrote = true;
            return Billing.invoice(order);
        }

        /** Runs after the sink has flushed, because the map and the sink are in one task. */
        @Override
        public void snapshotState(FunctionSnapshotContext context) throws IOException {
            if (wrote) {
                Moment.AFTER_FLUSH.reached();
            }
            wrote = false;
        }

        @Override
        public void initializeState(FunctionInitializationContext context) {}
    }
}
