// The application of the screenshots: two web servers and a worker.

import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';
import { deploy, nodes, settle, visitDomain } from './cluster.js';

/** Runs the shop under load. Midway, release 2 breaks `pay`; later, release 3 fails in its migration. */
export async function runIncident(durationMs) {
  assert.equal((await deployShop('4f1c9ab', 'EUR')).status, 'live');
  await settle();
  void sendVisitors();
  await sleep(durationMs * 0.55);
  assert.equal((await deployShop('b72e03d', 'eur')).status, 'live');
  await sleep(durationMs * 0.25);
  const migration = [process.execPath, '-e', `console.error('column "currency" already exists'); process.exitCode = 1`];
  assert.equal((await deployShop('e90a5c4', 'EUR', migration)).status, 'failed');
  await sleep(durationMs * 0.2);
}

function deployShop(commit, CURRENCY, release) {
  const command = [process.execPath, fileURLToPath(new URL('shop-server.js', import.meta.url))];
  const server = (functionId, env) => ({
    functionId,
    type: 'process',
    eventFormat: 'raw',
    provider: { command, env },
    limits: { concurrency: 8 },
    scaling: { max: 1 },
  });
  const provider = { command: [process.execPath, '-e', 'setInterval(() => {}, 60_000)'] };
  const functions = {
    web: { function: server('web'), domains: ['shop.example.com'] },
    pay: { function: server('pay', { CURRENCY }), domains: ['pay.example.com'], release },
    mailer: { function: { functionId: 'mailer', type: 'process', worker: true, provider } },
  };
  return deploy('shop', { commit, functions });
}

async function sendVisitors() {
  for (let round = 0; ; round++) {
    const node = nodes[round % nodes.length];
    await Promise.allSettled([
      visitDomain('shop.example.com', '/', node),
      round % 4 === 0 && visitDomain('pay.example.com', '/charge', node),
      sleep(200 + 50 * Math.sin(round / 60)),
    ]);
  }
}
