const { Client } = require("pg");

async function pay(client, id) {
  await client.query("begin");
  try {
    await client.query("update orders set status = 'paid' where id = $1", [id]);
    await client.query("select relay.publish('order.paid', $1, key => $2)", [JSON.stringify({ id }), String(id)]);
    await client.query(
      "select relay.enqueue('SendReceipt', $1, run_at => now() + interval '5 minutes', dedupe_key => $2)",
      [JSON.stringify([id]), `receipt-${id}`],
    );
    await client.query("commit");
  } catch (error) {
    await client.query("rollback");
    throw error;
  }
}

async function main() {
  const client = new Client({ connectionString: process.env.DATABASE_URL });
  await client.connect();
  await pay(client, 42);
  await client.end();
}

main();
