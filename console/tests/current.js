// Numbers and state are current, or say that they are not: through a kill and a restart, and while a page is open.

import assert from 'node:assert/strict';
import { button, finish, openConsole, see, signIn, visit } from './support/browser.js';
import { SPACE, addUser, api, invoke, nodes, record, settle } from './support/cluster.js';
import { kill, registerImporter, start, terminate } from './support/control.js';
import { eventually, step } from './support/wait.js';

const [n1, n2, n3] = nodes;
await registerImporter();
const ada = await addUser('ada@example.com', 'admin');
const page = await openConsole(n1.config);
const main = page.getByRole('main');
await signIn(page, ada.email);

const gone = (within, text) => within.getByText(text).first().waitFor({ state: 'hidden' });
const counted = { calls: 0, failed: 0 };

async function callEach(targets) {
  for (const node of targets) {
    for (const fails of [false, false, false, true]) {
      const response = await invoke(node, 'importer', { fails });
      counted.calls++;
      if (!response.ok) counted.failed++;
    }
  }
}

/** Waits until the overview has the client's own count. */
async function seeCount() {
  await visit(page, 'overview');
  const text = `${counted.failed} of ${counted.calls} calls`;
  await see(main, text);
  return text;
}

await step('the overview has the count of the client', async () => {
  await callEach(nodes);
  await eventually(async () => {
    const { functions } = await api('GET', `${SPACE}/activity`);
    assert.equal(functions[0].callsLastHour, counted.calls);
  });
  // A search writes the counts to the disks now, instead of within a second.
  await api('GET', `${SPACE}/calls`);
  return seeCount();
});

await step('a killed node is marked, and the checks agree with the nodes', async () => {
  await visit(page, 'cluster');
  const checks = page.locator('.card', { hasText: 'Checked at' });
  await checks.waitFor();
  await kill(n2);
  await see(main, `Data from node ${n2.name} is missing`);
  await see(page.locator('.badge'), /^dead$/);
  // This is less than the interval at which the checks repeat.
  await checks
    .getByText(/is dead/)
    .first()
    .waitFor({ timeout: 15_000 });
  await callEach([n1, n3]);
  await start(n2);
  await gone(page.locator('.badge'), /^dead$/);
  await checks.filter({ hasNotText: 'is dead' }).waitFor({ timeout: 15_000 });
});

await step('the last hour survives the kill, which is marked', async () => {
  await callEach(nodes);
  const text = await seeCount();
  await see(main, `The last hour is incomplete for node ${n2.name}: it stopped unexpectedly`);
  return text;
});

await step('the last hour survives a restart, which is not marked', async () => {
  await callEach([n3]);
  await terminate(n3);
  await start(n3);
  const text = await seeCount();
  await gone(main, `node ${n3.name}`);
  for (const range of ['recent', 'hour', 'day']) {
    await eventually(async () => {
      const { steps, failures } = await api('GET', `${SPACE}/history?function=importer&range=${range}`);
      assert.ok(steps.some(({ errorsPerSecond }) => errorsPerSecond > 0));
      assert.equal(failures.length, counted.failed);
    });
  }
  return text;
});

await step('delivered events leave the list of groups', async () => {
  await api('POST', `${SPACE}/functions`, { ...record('ledger'), delivery: { concurrentPerGroup: 1 } });
  await api('POST', `${SPACE}/subscriptions`, { event: 'booked', functionId: 'ledger' });
  await api('POST', `${SPACE}/functions/ledger/pause`);
  await settle();
  for (const id of ['first', 'second']) {
    const event = { specversion: '1.0', id, source: '/', type: 'booked', partitionkey: 'account-7' };
    await api('POST', n1.events, event, { headers: { 'content-type': 'application/cloudevents+json' } });
  }
  await visit(page, 'queues');
  await see(main, 'account-7');
  await api('POST', `${SPACE}/functions/ledger/resume`);
  await gone(main, 'account-7');
});

await step('a function that cannot start is not shown as idle', async () => {
  await api('POST', `${SPACE}/functions`, { ...record('broken', { DATABASE: 'db-missing' }), scaling: { min: 1 } });
  await visit(page, 'functions');
  await see(page.getByRole('row', { name: 'broken' }), /^down$/);
  await api('DELETE', `${SPACE}/functions/broken`);
});

await step('an open page follows changes of access', async () => {
  await api('PUT', `${SPACE}/viewers/${ada.id}`);
  await addUser('root@example.com', 'admin');
  await visit(page, 'secrets');
  await button(page, 'Set secret').waitFor();
  await api('PATCH', `/v1/users/${ada.id}`, { role: 'member' });
  await button(page, 'Set secret').waitFor({ state: 'hidden' });
  await api('PUT', `${SPACE}/members/${ada.id}`);
  await api('PUT', `/v1/spaces/shop/members/${ada.id}`);
  await button(page, 'Set secret').waitFor();
  await page.getByRole('option', { name: 'shop' }).waitFor({ state: 'attached' });
  await api('DELETE', `${SPACE}/members/${ada.id}`);
  await see(main, 'You no longer have access to the space default');
});

await finish();
