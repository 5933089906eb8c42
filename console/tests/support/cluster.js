// The cluster that the program's argument describes, and a small shop that runs on it.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { get } from 'node:http';
import { setTimeout as sleep } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';
import { eventually } from './wait.js';

export const { nodes, dir } = JSON.parse(process.argv[2]);
export const adminToken = readFileSync(`${dir}/token`, 'utf8').trim();
export const SPACE = '/v1/spaces/default';
export const PASSWORD = 'correct horse';

export function send(method, url, body, { token = adminToken, headers } = {}) {
  return fetch(new URL(url, nodes[0].config), {
    method,
    body: JSON.stringify(body),
    headers: { authorization: `Bearer ${token}`, 'content-type': 'application/json', ...headers },
  });
}

/** Sends a request that must succeed, and returns its JSON. */
export async function api(method, url, body, options) {
  const response = await send(method, url, body, options);
  const text = await response.text();
  assert.ok(response.ok, `${method} ${url}: ${response.status} ${text}`);
  return text && JSON.parse(text);
}

export async function invoke(node, name, payload = { order: 1042 }) {
  const response = await send('POST', `${node.functions}/invoke`, { function_name: name, payload });
  await response.arrayBuffer();
  return response;
}

/** Invokes a function asynchronously, and returns the ID of the execution. */
export async function submit(name, fields) {
  const body = { function_name: name, payload: { order: 1042 }, async: true, ...fields };
  return (await api('POST', `${nodes[0].functions}/invoke`, body)).execution;
}

/** Waits until an execution has a status, and returns it. */
export const waitForExecution = (id, status) =>
  eventually(async () => {
    const execution = await api('GET', `${SPACE}/executions/${id}`);
    assert.equal(execution.status, status);
    return execution;
  });

export const emit = (node, event, data = { order: 1042 }) => api('POST', node.events, data, { headers: { event } });

export function record(functionId, env) {
  const command = [process.execPath, fileURLToPath(new URL('function.js', import.meta.url))];
  return {
    functionId,
    type: 'process',
    provider: { command, env },
    limits: { concurrency: 8 },
    scaling: { max: 1 },
  };
}

/** A durable function on AWS's SDK and runtime for Python, which scripts/clients.sh installs. */
export function durableRecord(functionId) {
  const path = (relative) => fileURLToPath(new URL(relative, import.meta.url));
  const command = [path('../../../target/clients/venv/bin/python'), '-m', 'awslambdaric', 'workflow.handler'];
  const env = { PYTHONPATH: path('.'), PYTHONDONTWRITEBYTECODE: '1', AWS_EC2_METADATA_DISABLED: 'true' };
  const provider = { command, env, contract: 'lambda' };
  // An instance for each waiting workflow would import the SDK at the same time, and starve the nodes of a busy machine.
  return { functionId, type: 'process', durable: true, provider, scaling: { max: 1 } };
}

/** Waits until all nodes know each other, and the records that the first one knows. */
export async function settle() {
  const { revision } = await api('GET', '/v1/cluster');
  for (const node of nodes) {
    await eventually(async () => {
      const view = await api('GET', `${node.config}/v1/cluster`);
      assert.ok(view.revision >= revision);
      assert.equal(view.nodes.filter(({ state }) => state === 'alive').length, nodes.length);
    });
  }
}

/** Deploys an application, and returns its release once that has ended. */
export async function deploy(name, spec) {
  const path = `${SPACE}/applications/${name}/releases`;
  const { number } = (await api('POST', path, spec)).release;
  return eventually(async () => {
    const release = await api('GET', `${path}/${number}`);
    assert.notEqual(release.status, 'checking');
    return release;
  });
}

/** Sends `GET` to a domain, and returns the status. `fetch` cannot set the host. */
export async function visitDomain(host, path, node = nodes[0]) {
  const [response] = await once(get(new URL(path, node.events), { headers: { host } }), 'response');
  return response.resume().statusCode;
}

export const addUser = (email, role) => api('POST', '/v1/users', { email, role, password: PASSWORD });

/**
 * Registers the shop. Version 1 of `checkout` works; version 2, which is current, fails and has six dead letters.
 * The delays let a busy node read a line of output while its call still runs.
 */
export async function openShop() {
  const checkout = `${SPACE}/functions/checkout`;
  for (const [name, DELAY_MS] of Object.entries({ catalog: '2', checkout: '200', 'send-receipt': '200' })) {
    await api('POST', `${SPACE}/functions`, record(name, { DELAY_MS, DATABASE: 'db-main' }));
  }
  await api('POST', `${checkout}/versions`, { description: 'First release' });
  await api('PUT', `${checkout}/aliases/prod`, { version: 1 });
  await api('PUT', checkout, record('checkout', { DELAY_MS: '200', DATABASE: 'db-old' }));
  await api('POST', `${checkout}/versions`, { description: 'Move the database' });
  await api('PUT', `${checkout}/aliases/prod`, { version: 2 });
  for (const subscription of [
    { event: 'order.placed', functionId: 'checkout', delivery: { attempts: 1 } },
    { event: 'order.*', functionId: 'send-receipt' },
    { event: 'order.placed', functionId: 'catalog', filter: { source: '/warehouse' } },
  ]) {
    await api('POST', `${SPACE}/subscriptions`, subscription);
  }
  for (const node of nodes) {
    await eventually(async () => {
      const { subscriptions } = await api('POST', `${node.config}${SPACE}/events/match`, { eventType: 'a' });
      assert.equal(subscriptions.length, 3);
    });
  }
  await settle();
  await eventually(async () => assert.ok((await invoke(nodes[1], 'send-receipt')).ok));
  await invoke(nodes[2], 'checkout');
  for (const node of [...nodes, ...nodes]) await emit(node, 'order.placed');
  await eventually(async () => assert.equal((await api('GET', `${SPACE}/dead-letters`)).total, 6));
}

/** Sends some calls and events to each node in turn, until the program exits. A node may be dead. */
export async function keepBusy(pauseMs = 100) {
  for (let round = 0; ; round++) {
    const node = nodes[round % nodes.length];
    await Promise.allSettled([
      invoke(node, 'catalog'),
      round % 4 === 0 && invoke(node, 'checkout'),
      round % 5 === 0 && emit(node, 'order.paid'),
      sleep(pauseMs),
    ]);
  }
}
