// An application with a jobs table of its own in Prisma. tests/drill/other_queues.py explains the commands.
import { appendFileSync, readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { PrismaPg } from "@prisma/adapter-pg";
import { bindMigrationAwareSqlAdapterFactory } from "@prisma/driver-adapter-utils";
import { PrismaClient } from "./client/index.js";

const [command, delaySeconds, ...names] = process.argv.slice(2);
const adapter = new PrismaPg({ connectionString: process.env.DATABASE_URL });
const prisma = new PrismaClient({ adapter });

// Prisma's command would download this engine as a native program from a server of its own.
async function create() {
  const { SchemaEngine } = await import("@prisma/schema-engine-wasm");
  const content = readFileSync(new URL("schema.prisma", import.meta.url), "utf8");
  const options = { datamodels: [["schema.prisma", content]] };
  const engine = await SchemaEngine.new(options, () => {}, bindMigrationAwareSqlAdapterFactory(adapter));
  const { stdout: migration } = await engine.diff({
    from: { tag: "empty" },
    to: { tag: "schemaDatamodel", files: [{ path: "schema.prisma", content }] },
    script: true,
    exitCode: null,
    filters: { externalTables: [], externalEnums: [] },
  });
  await (await adapter.connect()).executeScript(migration);
}

async function add() {
  for (const name of names) {
    const runAt = Number(delaySeconds) ? new Date(Date.now() + 1000 * delaySeconds) : undefined;
    await prisma.job.create({ data: { type: "send_receipt", payload: { name }, runAt } });
  }
}

async function work() {
  for (;;) {
    const due = { status: "PENDING", runAt: { lte: new Date() } };
    const jobs = await prisma.job.findMany({ where: due, orderBy: { runAt: "asc" }, take: 20 });
    for (const { id, payload } of jobs) {
      const claim = { status: "PROCESSING", lockedAt: new Date(), attempts: { increment: 1 } };
      if ((await prisma.job.updateMany({ where: { id, ...due }, data: claim })).count) {
        appendFileSync(process.env.RUNS, `${payload.name} ${Date.now() / 1000}\n`);
        await prisma.job.update({ where: { id }, data: { status: "COMPLETED", completedAt: new Date() } });
      }
    }
    if (!jobs.length) await sleep(50);
  }
}

await { create, add, work }[command]();
process.exit();
