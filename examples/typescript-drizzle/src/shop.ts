import { context, propagation } from "@opentelemetry/api";
import { eq, sql } from "drizzle-orm";
import type { NodePgDatabase } from "drizzle-orm/node-postgres";
import { integer, pgTable, text } from "drizzle-orm/pg-core";

export const orders = pgTable("orders", { id: integer().primaryKey(), status: text().notNull() });
// With this type, the compiler refuses the outer client, whose messages would survive a rollback.
export type Transaction = Parameters<Parameters<NodePgDatabase["transaction"]>[0]>[0];

function traceHeaders() {
  const headers = {};
  propagation.inject(context.active(), headers);
  return JSON.stringify(headers);
}

export async function pay(tx: Transaction, id: number) {
  await tx.update(orders).set({ status: "paid" }).where(eq(orders.id, id));
  await tx.execute(sql`select relay.publish('order.paid', ${JSON.stringify({ id })}::text::json, key => ${String(id)},
    headers => ${traceHeaders()}::text::jsonb)`);
  await tx.execute(sql`select relay.enqueue('SendReceipt', ${JSON.stringify([id])}::text::json,
    run_at => now() + interval '5 minutes', dedupe_key => ${`receipt-${id}`}, headers => ${traceHeaders()}::text::jsonb)`);
}
