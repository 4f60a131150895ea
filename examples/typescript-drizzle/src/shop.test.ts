import assert from "node:assert/strict";
import { after, before, beforeEach, test } from "node:test";
import { drizzle } from "drizzle-orm/node-postgres";
import { migrate } from "drizzle-orm/node-postgres/migrator";
import { orders, pay } from "./shop.js";

const db = drizzle(process.env.TEST_DATABASE_URL!);
const messages = async () => (await db.execute("select kind, key, payload from relay.outbox order by id")).rows;

before(() => migrate(db, { migrationsFolder: "drizzle" }));
beforeEach(async () => {
  await db.execute("delete from relay.outbox; delete from orders");
  await db.insert(orders).values({ id: 42, status: "new" });
});
after(() => db.$client.end());

test("a payment is announced", async () => {
  await db.transaction((tx) => pay(tx, 42));
  assert.deepEqual(await messages(), [
    { kind: "order.paid", key: "42", payload: { id: 42 } },
    { kind: "SendReceipt", key: null, payload: [42] },
  ]);
});

test("a rollback announces nothing", async () => {
  await assert.rejects(db.transaction((tx) => pay(tx, 42).then(() => tx.rollback())), /Rollback/);
  assert.deepEqual(await messages(), []);
});
