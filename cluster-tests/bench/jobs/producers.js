// Submits jobs from concurrent producers, singly, in batches or in groups. Reads a number of jobs from each line of stdin, and
// prints the seconds from the first submission until all their results are stored. In the mode `awaited`, a producer waits for each
// result, through the system's own library.
//
// usage: node producers.js PRODUCERS single|batches|keys|groups|awaited hearth FUNCTIONS_PORT CONFIG_PORT
//        node producers.js PRODUCERS single|batches|awaited bullmq REDIS_PORT
const { createInterface } = require('node:readline');
const { setTimeout: sleep } = require('node:timers/promises');
const { Client } = require('../../../sdk/typescript/hearth.js');
const { request } = require('./http.js');

const POLL_INTERVAL_MS = 10;
const JOBS_PER_MS_MAX = 30;
const BATCH_JOBS = 1000;
const GROUPS = 1000;
const ORDER = { customer: 'ada@example.com', items: [{ sku: 'LAMP-7', qty: 2 }], paid: true };

function hearth(functionsPort, configPort) {
  const client = new Client({ url: `http://127.0.0.1:${functionsPort}` });
  return {
    submitAndWait: async (payload) => client.result(await client.enqueue('job', payload)),
    submit(payload, group) {
      const body = JSON.stringify({ function_name: 'job', payload, group, async: true });
      return request(functionsPort, 'POST', '/invoke', body, 202);
    },
    async submitBatch(payloads, hasKeys) {
      let items = payloads.map((payload) => ({ payload, idempotency_key: hasKeys ? payload.orderId : undefined }));
      while (items.length > 0) {
        const body = JSON.stringify({ function_name: 'job', items });
        const { results } = JSON.parse(await request(functionsPort, 'POST', '/invoke/batch', body, 202, 207));
        // A long run fills the queue.
        const failed = results.find(({ error }) => error && error.code !== 'overloaded');
        if (failed) throw new Error(failed.error.message);
        items = items.filter((_, index) => results[index].error);
        if (items.length > 0) await sleep(POLL_INTERVAL_MS);
      }
    },
    async countResults() {
      const metrics = await request(configPort, 'GET', '/metrics', undefined, 200);
      return Number(/^hearth_executions_total\{.*status="succeeded".*\} (\S+)$/m.exec(metrics)?.[1] ?? 0);
    },
  };
}

function bullmq(port) {
  const { Queue, QueueEvents } = require('bullmq');
  const options = { connection: { host: '127.0.0.1', port } };
  const queue = new Queue('jobs', options);
  let events;
  return {
    async submitAndWait(payload) {
      // Only this mode listens to events, which would slow down the others.
      if (!events) {
        events = new QueueEvents('jobs', options);
        await events.waitUntilReady();
      }
      const job = await queue.add('job', payload);
      return job.waitUntilFinished(events);
    },
    submit: (payload) => queue.add('job', payload),
    submitBatch: (payloads) => queue.addBulk(payloads.map((data) => ({ name: 'job', data }))),
    countResults: () => queue.getCompletedCount(),
  };
}

async function main() {
  const [producers, mode, name, ...ports] = process.argv.slice(2);
  const system = { hearth, bullmq }[name](...ports.map(Number));
  let submitted = 0;
  const nextPayload = () => ({ orderId: `ord_${submitted++}`, ...ORDER });
  const nextBatch = (left) => Array.from({ length: Math.min(left, BATCH_JOBS) }, nextPayload);
  const submit = {
    single: () => system.submit(nextPayload()),
    batches: (left) => system.submitBatch(nextBatch(left), false),
    keys: (left) => system.submitBatch(nextBatch(left), true),
    awaited: () => system.submitAndWait(nextPayload()),
    groups: () => system.submit(nextPayload(), `group-${submitted % GROUPS}`),
  }[mode];
  for await (const line of createInterface({ input: process.stdin })) {
    const total = submitted + Number(line);
    const produce = async () => {
      while (submitted < total) await submit(total - submitted);
    };
    const begun = performance.now();
    await Promise.all(Array.from({ length: Number(producers) }, produce));
    for (let left; (left = total - (await system.countResults())) > 0; ) {
      // Counting costs the server time, so the pause grows with what is left.
      await sleep(Math.max(POLL_INTERVAL_MS, left / JOBS_PER_MS_MAX));
    }
    console.log((performance.now() - begun) / 1000);
  }
  process.exit();
}

main();
