// A worker of Graphile Worker or pg-boss whose handler only records the number of each job in the file JOURNAL.
const fs = require("node:fs");

const { DATABASE_URL: connectionString, JOURNAL, READY } = process.env;
const JOURNAL_INTERVAL_MS = Number(process.env.JOURNAL_INTERVAL_MS ?? 10);
const numbers = [];

const start = {
  // The settings of worker.graphile.org/docs/performance.
  async "graphile-worker"() {
    const worker = {
      connectionString,
      concurrentJobs: 24,
      maxPoolSize: 25,
      localQueue: { size: 500 },
      completeJobBatchDelay: 0,
      failJobBatchDelay: 0,
    };
    const taskList = { job: (payload) => void numbers.push(payload.n) };
    await require("graphile-worker").run({ preset: { worker }, taskList, crontab: "" });
  },

  // The options of `work` for a backlog, from its type definitions: large batches, and no pause after a full one.
  async "pg-boss"() {
    const boss = new (require("pg-boss").PgBoss)({ connectionString });
    boss.on("error", console.error);
    await boss.start();
    await boss.createQueue("job");
    const options = { batchSize: 1000, burstWhenBatchFull: true, pollingIntervalSeconds: 0.5 };
    await boss.work("job", options, async (jobs) => jobs.forEach((job) => numbers.push(job.data.n)));
  },
};

const journal = fs.openSync(JOURNAL, "a");
setInterval(() => numbers.length && fs.writeSync(journal, Uint32Array.from(numbers.splice(0))), JOURNAL_INTERVAL_MS);
start[process.argv[2]]().then(() => fs.writeFileSync(READY, ""));
