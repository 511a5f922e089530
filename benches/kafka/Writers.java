import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.ThreadLocalRandom;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * Producers that each send one batch, wait for its acknowledgement, and continue.
 *
 * <p>Arguments: BROKERS WRITERS PARTITIONS PAYLOAD_BYTES. The process stays for all turns, so that its code is
 * compiled. It prints "ready", and then answers each line of its input:
 *
 * <ul>
 *   <li>"write BATCH MILLISECONDS" with the number of acknowledged records;
 *   <li>"stored" with the sum of the topic's end offsets.
 * </ul>
 */
public class Writers {
    static final String TOPIC = "load";

    record Writer(KafkaProducer<byte[], byte[]> producer, int partition, int payloadBytes) {
        /** Returns the number of acknowledged records. */
        long write(int batch, long endNanos) throws Exception {
            byte[][] payloads = new byte[batch][payloadBytes];
            for (byte[] payload : payloads) {
                ThreadLocalRandom.current().nextBytes(payload);
            }
            long acknowledged = 0;
            while (System.nanoTime() < endNanos) {
                List<Future<RecordMetadata>> sent = new ArrayList<>(batch);
                for (byte[] payload : payloads) {
                    sent.add(producer.send(new ProducerRecord<>(TOPIC, partition, null, payload)));
                }
                producer.flush();
                for (Future<RecordMetadata> record : sent) {
                    record.get();
                    acknowledged++;
                }
            }
            return acknowledged;
        }
    }

    static KafkaProducer<byte[], byte[]> producer(String brokers) {
        // A batch is never full or old enough to leave by itself. So each flush sends exactly one.
        Map<String, Object> settings = Map.of(
                "bootstrap.servers", brokers,
                "acks", "all",
                "compression.type", "none",
                "batch.size", 524_288,
                "linger.ms", 60_000);
        return new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
    }

    static long write(ExecutorService threads, List<Writer> writers, int batch, long millis) throws Exception {
        long endNanos = System.nanoTime() + millis * 1_000_000;
        List<Callable<Long>> tasks = new ArrayList<>();
        for (Writer writer : writers) {
            tasks.add(() -> writer.write(batch, endNanos));
        }
        long acknowledged = 0;
        for (Future<Long> task : threads.invokeAll(tasks)) {
            acknowledged += task.get();
        }
        return acknowledged;
    }

    static long stored(Admin admin, int partitions) throws Exception {
        Map<TopicPartition, OffsetSpec> ends = new HashMap<>();
        for (int partition = 0; partition < partitions; partition++) {
            ends.put(new TopicPartition(TOPIC, partition), OffsetSpec.latest());
        }
        return admin.listOffsets(ends).all().get().values().stream().mapToLong(end -> end.offset()).sum();
    }

    static void awaitBrokers(Admin admin, int count) throws Exception {
        for (int tries = 0; admin.describeCluster().nodes().get().size() < count; tries++) {
            if (tries == 600) {
                throw new IllegalStateException("fewer than " + count + " brokers have started");
            }
            Thread.sleep(100);
        }
    }

    public static void main(String[] args) throws Exception {
        String brokers = args[0];
        int count = Integer.parseInt(args[1]);
        int partitions = Integer.parseInt(args[2]);
        int payloadBytes = Integer.parseInt(args[3]);

        Admin admin = Admin.create(Map.of("bootstrap.servers", brokers));
        awaitBrokers(admin, brokers.split(",").length);
        admin.createTopics(List.of(new NewTopic(TOPIC, Optional.of(partitions), Optional.empty()))).all().get();
        List<Writer> writers = new ArrayList<>();
        for (int nth = 0; nth < count; nth++) {
            writers.add(new Writer(producer(brokers), nth % partitions, payloadBytes));
            writers.get(nth).producer().partitionsFor(TOPIC);
        }
        System.out.println("ready");

        ExecutorService threads = Executors.newFixedThreadPool(count);
        try (BufferedReader input = new BufferedReader(new InputStreamReader(System.in))) {
            for (String line; (line = input.readLine()) != null; ) {
                String[] words = line.split(" ");
                System.out.println(switch (words[0]) {
                    case "write" -> write(threads, writers, Integer.parseInt(words[1]), Long.parseLong(words[2]));
                    case "stored" -> stored(admin, partitions);
                    default -> throw new IllegalArgumentException("unknown command: " + line);
                });
            }
        } finally {
            threads.shutdownNow();
        }
    }
}
