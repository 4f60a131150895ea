import assert from "node:assert/strict";
import { after, beforeEach, test } from "node:test";
import { PrismaPg } from "@prisma/adapter-pg";
import { PrismaClient } from "./generated/client.js";
import { pay } from "./shop.js";

const prisma = new PrismaClient({ adapter: new PrismaPg({ connectionString: process.env.TEST_DATABASE_URL }) });
const messages = () => prisma.$queryRaw`select kind, key, payload from relay.outbox order by id`;

beforeEach(async () => {
  await prisma.$executeRaw`delete from relay.outbox`;
  await prisma.order.deleteMany();
  await prisma.order.create({ data: { id: 42, status: "new" } });
});
after(() => prisma.$disconnect());

test("a payment is announced", async () => {
  await prisma.$transaction((tx) => pay(tx, 42));
  assert.deepEqual(await messages(), [
    { kind: "order.paid", key: "42", payload: { id: 42 } },
    { kind: "SendReceipt", key: null, payload: [42] },
  ]);
});

test("a rollback announces nothing", async () => {
  await assert.rejects(prisma.$transaction((tx) => pay(tx, 42).then(() => Promise.reject(new Error("declined")))), /declined/);
  assert.deepEqual(await messages(), []);
});
