// The job of `benchmarks.uneven`, for Graphile Worker.
const { appendFileSync } = require("node:fs");
const { setTimeout } = require("node:timers/promises");

function job({ journal, n, seconds }) {
  appendFileSync(journal, `${n} ${(performance.timeOrigin + performance.now()) / 1000}\n`);
  return setTimeout(seconds * 1000);
}

require("graphile-worker").run({ connectionString: process.env.DATABASE_URL, concurrency: 16, taskList: { job }, crontab: "" });
