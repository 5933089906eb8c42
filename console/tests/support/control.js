// Stops and starts nodes. The program that started them carries out the request in the file `control`, and deletes it.

import assert from 'node:assert/strict';
import { existsSync, renameSync, writeFileSync } from 'node:fs';
import { fileURLToPath } from 'node:url';
import { SPACE, api, dir, nodes, settle } from './cluster.js';
import { eventually } from './wait.js';

async function control(verb, node) {
  writeFileSync(`${dir}/control.new`, `${verb} ${node.name}`);
  renameSync(`${dir}/control.new`, `${dir}/control`);
  await eventually(() => assert.ok(!existsSync(`${dir}/control`), `${verb} ${node.name}`));
}

export const kill = (node) => control('kill', node);
export const terminate = (node) => control('terminate', node);

export async function start(node) {
  await control('start', node);
  await eventually(async () => assert.ok((await fetch(`${node.config}/v1/ready`)).ok));
  await settle();
}

/** Registers the function of importer.js, and waits until it has an instance on each node. */
export async function registerImporter() {
  const command = [process.execPath, fileURLToPath(new URL('importer.js', import.meta.url))];
  const scaling = { min: nodes.length, max: nodes.length };
  const record = {
    functionId: 'importer',
    type: 'process',
    provider: { command },
    limits: { concurrency: 8 },
    scaling,
  };
  await api('POST', `${SPACE}/functions`, record);
  await settle();
  await waitForImporters();
}

export const waitForImporters = () =>
  eventually(async () => {
    const { functions } = await api('GET', `${SPACE}/activity?function=importer`);
    assert.equal(Object.values(functions[0].nodes).filter(({ warm }) => warm > 0).length, nodes.length);
  });
