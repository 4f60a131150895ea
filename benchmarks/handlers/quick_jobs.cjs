// The jobs of `benchmarks.calls` for Graphile Worker, with the settings of worker.graphile.org/docs/performance.
const { setTimeout } = require("node:timers/promises");

const [handler, concurrency] = process.argv.slice(2);
const worker = {
  connectionString: process.env.DATABASE_URL,
  concurrentJobs: Number(concurrency),
  maxPoolSize: 25,
  localQueue: { size: Math.max(500, Number(concurrency) + 1) },
  completeJobBatchDelay: 0,
  failJobBatchDelay: 0,
};
const working = () => {
  for (const until = performance.now() + 1; performance.now() < until; );
};
const main = { waiting: () => setTimeout(100), working }[handler] ?? (() => {});

require("graphile-worker").run({ preset: { worker }, taskList: { main }, crontab: "" });
