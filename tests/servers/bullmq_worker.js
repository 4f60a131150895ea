// A BullMQ worker that prints a line of JSON for each job. Arguments: Redis's URL, the queue, the prefix.
const { Worker } = require("bullmq");
const Redis = require("ioredis");

const [url, queue, prefix] = process.argv.slice(2);
const { protocol, host } = new URL(url.split(",")[0]);
const connection =
  protocol === "redis+cluster:" ? new Redis.Cluster([`redis://${host}`]) : new Redis(url, { maxRetriesPerRequest: null });
const backoffStrategy = (attempts, type, error, job) => (type === "stepped" ? job.opts.backoff.step * attempts : -1);
const worker = new Worker(
  queue,
  async (job) => {
    const { id, name, data, opts, attemptsMade } = job;
    console.log(JSON.stringify({ id, name, data, opts, attemptsMade }));
    if (name === "doomed" || (name === "fails once" && attemptsMade === 0)) throw new Error("as asked");
  },
  { connection, prefix, settings: { backoffStrategy } },
);
worker.on("error", (error) => console.error(error.message));
