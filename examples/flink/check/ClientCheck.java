import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.Future;
import java.util.stream.IntStream;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.ConsumerGroupState;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** Kafka's Java client without Flink: the admin client, producers, a group over two regions, and transactions. */
final class ClientCheck {
    private static final String TOPIC = "card-payments";
    private static final String GROUP = "fraud";
    private static final int PARTITIONS = 4;
    private static final int RECORDS = 200;
    private static final Duration POLL = Duration.ofMillis(50);

    static String run() throws Exception {
        try (var admin = admin("eu")) {
            createTopic(admin);
            shareInGroup(admin);
            transact(admin);
        }
        return "admin calls, an idempotent producer, a group in two regions, an abort, a commit with offsets";
    }

    private static void createTopic(Admin admin) throws Exception {
        admin.createTopics(List.of(new NewTopic(TOPIC, PARTITIONS, (short) 1))).all().get();
        var described = admin.describeTopics(List.of(TOPIC)).allTopicNames().get().get(TOPIC);
        Check.equal("partitions", PARTITIONS, described.partitions().size());
        var resource = new ConfigResource(ConfigResource.Type.TOPIC, TOPIC);
        var config = admin.describeConfigs(List.of(resource)).all().get().get(resource);
        Check.equal("cleanup.policy", "delete", config.get("cleanup.policy").value());
    }

    /** Writes in us, which is not the topic's home. */
    private static void produce() throws Exception {
        try (var producer = producer("us", Map.of("enable.idempotence", true, "batch.size", 256))) {
            var sent = new ArrayList<Future<RecordMetadata>>();
            for (int number = 0; number < RECORDS; number++) {
                sent.add(producer.send(new ProducerRecord<>(TOPIC, number % PARTITIONS, "key", "" + number)));
            }
            for (int number = 0; number < RECORDS; number++) {
                Check.equal("offset of record " + number, (long) number / PARTITIONS, sent.get(number).get().offset());
            }
        }
    }

    private static void shareInGroup(Admin admin) throws Exception {
        try (var eu = consumer("eu", GROUP); var asia = consumer("asia", GROUP)) {
            var members = List.of(eu, asia);
            var read = new ArrayList<Integer>();
            Runnable poll = () -> members.forEach(
                    member -> member.poll(POLL).forEach(record -> read.add(Integer.valueOf(record.value()))));

            // The first member makes eu the group's home.
            eu.subscribe(List.of(TOPIC));
            Check.eventually("one member has all", () -> eu.poll(POLL).isEmpty() && eu.assignment().size() == PARTITIONS);
            asia.subscribe(List.of(TOPIC));
            Check.eventually("each member has half", () -> {
                poll.run();
                return members.stream().allMatch(member -> member.assignment().size() == PARTITIONS / 2);
            });
            var group = admin.describeConsumerGroups(List.of(GROUP)).all().get().get(GROUP);
            Check.equal("state of the group", ConsumerGroupState.STABLE, group.state());
            var shares = group.members().stream().map(member -> member.assignment().topicPartitions()).toList();
            Check.equal("assignments", Set.of(eu.assignment(), asia.assignment()), Set.copyOf(shares));

            produce();
            Check.eventually("the group reads all", () -> {
                poll.run();
                return read.size() >= RECORDS;
            });
            Check.equal("records", IntStream.range(0, RECORDS).boxed().toList(), read.stream().sorted().toList());
            members.forEach(KafkaConsumer::commitSync);
            Check.equal("committed offsets", (long) RECORDS, committed(admin, GROUP));
        }
    }

    private static void transact(Admin admin) throws Exception {
        try (var producer = producer("us", Map.of("transactional.id", "refunds"));
                var consumer = consumer("us", "refunds")) {
            consumer.subscribe(List.of(TOPIC));
            var values = new ArrayList<String>();
            Runnable poll = () -> consumer.poll(POLL).forEach(record -> values.add(record.value()));
            Check.eventually("the consumer reads all", () -> {
                poll.run();
                return values.size() >= RECORDS;
            });
            var first = new TopicPartition(TOPIC, 0);
            var offsets = Map.of(first, new OffsetAndMetadata(7));
            producer.initTransactions();

            producer.beginTransaction();
            producer.send(new ProducerRecord<>(TOPIC, 0, "key", "aborted")).get();
            producer.sendOffsetsToTransaction(offsets, consumer.groupMetadata());
            producer.abortTransaction();
            Check.equal("no offset after the abort", true, consumer.committed(offsets.keySet()).get(first) == null);

            producer.beginTransaction();
            producer.send(new ProducerRecord<>(TOPIC, 0, "key", "committed"));
            producer.sendOffsetsToTransaction(offsets, consumer.groupMetadata());
            producer.commitTransaction();
            Check.equal("offsets after the commit", offsets, consumer.committed(offsets.keySet()));
            Check.eventually("eu shows the offset", () -> committed(admin, "refunds") == 7);

            Check.eventually("the committed record arrives", () -> {
                poll.run();
                return values.size() > RECORDS;
            });
            Check.equal("records of transactions", List.of("committed"), values.subList(RECORDS, values.size()));
        }
    }

    /** Returns the sum of a group's committed offsets. */
    static long committed(Admin admin, String group) throws Exception {
        var offsets = admin.listConsumerGroupOffsets(group).partitionsToOffsetAndMetadata().get();
        return offsets.values().stream().mapToLong(OffsetAndMetadata::offset).sum();
    }

    static Admin admin(String region) {
        return Admin.create(Map.of("bootstrap.servers", Check.brokers(region)));
    }

    /** Returns a consumer that commits only when it is told to. `group` may be null. */
    static KafkaConsumer<String, String> consumer(String region, String group) {
        var settings = new HashMap<String, Object>(Map.of(
                "bootstrap.servers", Check.brokers(region),
                "isolation.level", "read_committed",
                "auto.offset.reset", "earliest",
                "enable.auto.commit", false,
                "heartbeat.interval.ms", 200));
        settings.put("group.id", group);
        return new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
    }

    private static KafkaProducer<String, String> producer(String region, Map<String, Object> more) {
        var settings = new HashMap<>(more);
        settings.put("bootstrap.servers", Check.brokers(region));
        return new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
    }
}
