// The tour of tours.py, with @platformatic/kafka. Takes the tour as JSON, and prints the version and the records as JSON.
import { readFileSync } from "node:fs";
import { Consumer, Producer, stringDeserializers, stringSerializers } from "@platformatic/kafka";

const tour = JSON.parse(process.argv[2]);
// The time-outs allow for a busy machine.
const shared = { clientId: tour.name, bootstrapBrokers: tour.brokers.split(","), connectTimeout: 30_000, timeout: 30_000, retries: 30 };
const settings = { ...shared, serializers: stringSerializers, idempotent: true };
const batch = (values) => ({ messages: values.map((value) => ({ topic: tour.name, key: value, value })) });

const plain = new Producer(settings);
await plain.send(batch(tour.plain));
await plain.close();

const producer = new Producer({ ...settings, transactionalId: tour.name });
for (const [values, end] of [[tour.aborted, "abort"], [tour.committed, "commit"]]) {
  const transaction = await producer.beginTransaction();
  await transaction.send(batch(values));
  await transaction[end]();
}
await producer.close();

const consumer = new Consumer({ ...shared, groupId: tour.name, deserializers: stringDeserializers });
const stream = await consumer.consume({ topics: [tour.name, tour.category], mode: "committed", fallbackMode: "earliest", autocommit: false });
const records = [];
const last = new Map();
for await (const message of stream) {
  records.push([message.topic, message.partition, Number(message.offset), message.value]);
  last.set(`${message.topic} ${message.partition}`, message);
  if (records.length === tour.count) break;
}
await Promise.all([...last.values()].map((message) => message.commit()));
await consumer.close(true);

console.log(JSON.stringify([JSON.parse(readFileSync("node_modules/@platformatic/kafka/package.json", "utf8")).version, records]));
