// Measures the processor time that open consoles cost each node: the same light load without them, and with 50 on every node.
//
// usage: node console/tests/with-cluster.js target/release/hearth cost.js

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { SPACE, keepBusy, nodes, openShop, send } from './support/cluster.js';

const CONSOLES = 50;
const SECONDS = 30;
/** The streams of the overview, the cluster, the list of functions, and two functions. */
const STREAMS = [
  '/v1/cluster/live?range=hour',
  '/v1/cluster/live',
  `${SPACE}/live`,
  `${SPACE}/live?function=catalog&range=recent`,
  `${SPACE}/live?function=checkout&range=hour`,
];

/** User and system time in hundredths of a second. */
function ticks({ pid }) {
  const fields = readFileSync(`/proc/${pid}/stat`, 'utf8').split(') ')[1].split(' ');
  return Number(fields[11]) + Number(fields[12]);
}

async function percentOfCore() {
  const before = nodes.map(ticks);
  await sleep(SECONDS * 1000);
  return nodes.map((node, index) => (ticks(node) - before[index]) / SECONDS);
}

let bytes = 0;
async function follow(url) {
  const response = await send('GET', url);
  assert.ok(response.ok, url);
  for await (const chunk of response.body) bytes += chunk.length;
}

await openShop();
keepBusy(500);
await sleep(5000);
const without = await percentOfCore();
for (const node of nodes) {
  for (let index = 0; index < CONSOLES; index++) follow(node.config + STREAMS[index % STREAMS.length]);
}
for (const [index, percent] of (await percentOfCore()).entries()) {
  const [before, after, cost] = [without[index], percent, percent - without[index]].map((value) => value.toFixed(2));
  console.log(`${nodes[index].name}: ${before}% of a core without consoles, ${after}% with ${CONSOLES}: ${cost}% more`);
}
console.log(`each console received ${Math.round(bytes / SECONDS / CONSOLES / nodes.length)} bytes per second`);
process.exit(0);
