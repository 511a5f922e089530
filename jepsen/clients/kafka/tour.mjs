// The tour of tours.py, with kafkajs. Takes the tour as JSON, and prints the version and the records as JSON.
import { createRequire } from "node:module";
import kafkajs from "kafkajs";

const { CompressionTypes, Kafka, Partitioners, logLevel } = kafkajs;
const tour = JSON.parse(process.argv[2]);
const kafka = new Kafka({ brokers: tour.brokers.split(","), logLevel: logLevel.NOTHING, connectionTimeout: 30_000 });
const settings = { idempotent: true, maxInFlightRequests: 1, createPartitioner: Partitioners.DefaultPartitioner };
const batch = (values) => ({
  topic: tour.name,
  compression: CompressionTypes.GZIP,
  messages: values.map((value) => ({ key: value, value })),
});

const plain = kafka.producer(settings);
await plain.connect();
await plain.send(batch(tour.plain));
await plain.disconnect();

const producer = kafka.producer({ ...settings, transactionalId: tour.name });
await producer.connect();
for (const [values, end] of [[tour.aborted, "abort"], [tour.committed, "commit"]]) {
  const transaction = await producer.transaction();
  await transaction.send(batch(values));
  await transaction[end]();
}
await producer.disconnect();

const consumer = kafka.consumer({ groupId: tour.name, heartbeatInterval: 500, maxWaitTimeInMs: 200 });
await consumer.connect();
await consumer.subscribe({ topics: [tour.name, tour.category], fromBeginning: true });
const records = [];
const next = new Map();
await new Promise((resolve, reject) => {
  consumer.on(consumer.events.CRASH, ({ payload }) => payload.restart || reject(payload.error));
  const eachMessage = async ({ topic, partition, message }) => {
    records.push([topic, partition, Number(message.offset), message.value.toString()]);
    next.set(`${topic} ${partition}`, { topic, partition, offset: String(Number(message.offset) + 1) });
    if (records.length === tour.count) resolve();
  };
  consumer.run({ autoCommit: false, eachMessage }).catch(reject);
});
await consumer.commitOffsets([...next.values()]);
await consumer.disconnect();

console.log(JSON.stringify([createRequire(import.meta.url)("kafkajs/package.json").version, records]));
