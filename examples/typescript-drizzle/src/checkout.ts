import { drizzle } from "drizzle-orm/node-postgres";
import { orders, pay } from "./shop.js";
import { tracer } from "./tracing.js";

const db = drizzle(process.env.DATABASE_URL!);
await db.insert(orders).values({ id: 43, status: "new" }).onConflictDoNothing();

await tracer.startActiveSpan("checkout", async (span) => {
  await db.transaction((tx) => pay(tx, 43)).finally(() => span.end());
  console.log(`paid order=43 trace=${span.spanContext().traceId}`);
});
await db.$client.end();
