// The monitoring routes that the console reads, as a program uses them.

import assert from 'node:assert/strict';
import { PASSWORD, SPACE, addUser, api, invoke, nodes, openShop, send } from './support/cluster.js';
import { eventually, step } from './support/wait.js';

await openShop();
const { deadLetters } = await api('GET', '/v1/cluster/dead-letters');

await step('every node counts each call once, forwarded or not', async () => {
  for (let call = 0; call < 30; call++) await invoke(nodes[call % 3], 'catalog');
  await invoke(nodes[0], 'not-registered');
  for (const node of nodes) {
    await eventually(async () => {
      const activity = await api('GET', `${node.config}/v1/cluster/activity`);
      const counts = Object.fromEntries(activity.functions.map((entry) => [entry.functionId, entry]));
      assert.deepEqual(Object.keys(counts), ['catalog', 'checkout', 'send-receipt']);
      assert.equal(counts.catalog.callsLastHour, 30);
      assert.ok(counts.checkout.errorsLastHour >= 6);
      assert.equal(activity.deadLetters, 6);
    });
  }
});

await step('a user reads and changes nothing of another space', async () => {
  const { id, email } = await addUser('eve@example.com', 'member');
  const { token } = await api('POST', `${nodes[0].functions}/api/v1/users/login`, { email, password: PASSWORD });
  const own = (method, path, body) => api(method, `/v1/spaces/u-${id}/${path}`, body, { token });
  const { functions, nodes: shownNodes, rates, deadLetters: count } = await own('GET', 'activity');
  assert.deepEqual([functions, shownNodes, rates.callsPerSecond, count], [[], [], 0, undefined]);
  assert.deepEqual((await own('GET', 'history?function=checkout')).failures, []);
  assert.deepEqual((await own('GET', 'events')).steps, []);
  assert.equal((await own('GET', `dead-letters?id=${deadLetters[0].id}`)).total, 0);
  assert.equal((await own('POST', 'dead-letters/delete', { ids: [deadLetters[0].id] })).changed, 0);
  assert.equal((await own('POST', 'dead-letters/redrive', { untilMs: Date.now() })).changed, 0);
  assert.deepEqual(await api('GET', '/v1/access', undefined, { token }), { admin: false, email, spaces: [`u-${id}`] });
});

await step('only dead letters that match a valid filter are deleted', async () => {
  const path = `${SPACE}/dead-letters/delete`;
  const untilMs = deadLetters[0].diedAtMs;
  for (const body of [{}, { ids: ['x'] }, { untilMs, functoin: 'a' }]) {
    assert.equal((await send('POST', path, body)).status, 400, JSON.stringify(body));
  }
  for (const body of [{ ids: [] }, { untilMs: 1 }, { untilMs, code: 'expired' }, { untilMs, function: 'catalog' }]) {
    assert.equal((await api('POST', path, body)).changed, 0, JSON.stringify(body));
  }
  assert.deepEqual(await api('POST', path, { untilMs }), { changed: 6, remaining: 0, missing: [] });
});

await step('the page has a strict policy, and its files are revalidated', async () => {
  const policy = (await fetch(`${nodes[0].config}/console`)).headers.get('content-security-policy');
  assert.match(policy, /^default-src 'none'; script-src 'self';.*require-trusted-types-for/);
  assert.doesNotMatch(policy, /unsafe|\*/);
  const headers = { 'if-none-match': (await send('GET', '/console/main.js')).headers.get('etag') };
  assert.equal((await send('GET', '/console/main.js', undefined, { headers })).status, 304);
  assert.equal((await send('GET', '/console/missing.js')).status, 404);
});

await step('streams are limited, and calls go on while nobody reads them', async () => {
  const streams = [];
  while (streams.length < 256) streams.push(await send('GET', '/v1/cluster/live'));
  assert.ok(streams.every(({ ok }) => ok));
  assert.equal((await send('GET', '/v1/cluster/live')).status, 503);
  assert.ok((await invoke(nodes[0], 'catalog')).ok);
  await streams[0].body.cancel();
  await eventually(async () => assert.ok((await send('GET', '/v1/cluster/live')).ok));
});

process.exit(0);
