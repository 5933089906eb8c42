// Submits jobs from concurrent producers, one for each request. Reads a number of jobs from each line of stdin, and prints the
// seconds from the first submission until all their results are stored.
//
// usage: node producers.js PRODUCERS hearth FUNCTIONS_PORT CONFIG_PORT
//        node producers.js PRODUCERS bullmq REDIS_PORT
const { createInterface } = require('node:readline');
const { setTimeout: sleep } = require('node:timers/promises');
const { request } = require('./http.js');

const POLL_INTERVAL_MS = 10;
const TEXT = 'x'.repeat(100);

function hearth(functionsPort, configPort) {
  return {
    submit(payload) {
      const body = JSON.stringify({ function_name: 'job', payload, async: true });
      return request(functionsPort, 'POST', '/invoke', body, 202);
    },
    async countResults() {
      const metrics = await request(configPort, 'GET', '/metrics', undefined, 200);
      return Number(/^hearth_executions_total\{.*status="succeeded".*\} (\S+)$/m.exec(metrics)?.[1] ?? 0);
    },
  };
}

function bullmq(port) {
  const { Queue } = require('bullmq');
  const queue = new Queue('jobs', { connection: { host: '127.0.0.1', port } });
  return { submit: (payload) => queue.add('job', payload), countResults: () => queue.getCompletedCount() };
}

async function main() {
  const [producers, name, ...ports] = process.argv.slice(2);
  const system = { hearth, bullmq }[name](...ports.map(Number));
  let submitted = 0;
  for await (const line of createInterface({ input: process.stdin })) {
    const total = submitted + Number(line);
    const produce = async () => {
      while (submitted < total) await system.submit({ number: submitted++, text: TEXT });
    };
    const begun = performance.now();
    await Promise.all(Array.from({ length: Number(producers) }, produce));
    while ((await system.countResults()) < total) await sleep(POLL_INTERVAL_MS);
    console.log((performance.now() - begun) / 1000);
  }
  process.exit();
}

main();
