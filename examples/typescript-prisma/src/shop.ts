import { context, propagation } from "@opentelemetry/api";
import type { Prisma } from "./generated/client.js";

function traceHeaders() {
  const headers = {};
  propagation.inject(context.active(), headers);
  return JSON.stringify(headers);
}

export async function pay(tx: Prisma.TransactionClient, id: number) {
  await tx.order.update({ where: { id }, data: { status: "paid" } });
  await tx.$executeRaw`select relay.publish('order.paid', ${JSON.stringify({ id })}::text::json, key => ${String(id)},
    headers => ${traceHeaders()}::text::jsonb)`;
  await tx.$executeRaw`select relay.enqueue('SendReceipt', ${JSON.stringify([id])}::text::json,
    run_at => now() + interval '5 minutes', dedupe_key => ${`receipt-${id}`}, headers => ${traceHeaders()}::text::jsonb)`;
}
