import { propagation, ROOT_CONTEXT, SpanKind } from "@opentelemetry/api";
import { Kafka, logLevel } from "kafkajs";
import { tracer } from "./tracing.js";

const topic = "shop-drizzle";
const kafka = new Kafka({ brokers: ["localhost:9092"], logLevel: logLevel.WARN });

const admin = kafka.admin();
await admin.connect();
while (!(await admin.listTopics()).includes(topic)) {
  await admin.createTopics({ topics: [{ topic }], waitForLeaders: false });
}
await admin.disconnect();

const consumer = kafka.consumer({ groupId: "shop-drizzle-billing" });
await consumer.connect();
await consumer.subscribe({ topic, fromBeginning: true });
await consumer.run({
  // A record can arrive twice. Its message_id stays the same, so use that to skip duplicates.
  async eachMessage({ message }) {
    const order = JSON.parse(String(message.value));
    const headers = Object.fromEntries(Object.entries(message.headers ?? {}).map(([name, value]) => [name, String(value)]));
    const parent = propagation.extract(ROOT_CONTEXT, headers);
    tracer.startActiveSpan("bill", { kind: SpanKind.CONSUMER }, parent, (span) => {
      console.log(`received ${headers.kind} order=${order.id} trace=${span.spanContext().traceId} message_id=${headers.message_id}`);
      span.end();
    });
  },
});
console.log("listening");
