// Values pass through the console unchanged, a save changes only what the user changed, and a bulk action does what it counted.

import assert from 'node:assert/strict';
import { button, finish, openConsole, see, signIn, visit } from './support/browser.js';
import { SPACE, addUser, api, nodes, record, settle, submit as enqueue, waitForExecution } from './support/cluster.js';
import {
  LARGE,
  changeElsewhere,
  exact,
  holdChanges,
  loseResponse,
  openDialog,
  press,
  reject,
  stored,
  submit,
} from './support/saving.js';
import { eventually, step } from './support/wait.js';

const data = { account: exact(LARGE), ratio: exact('1.0'), huge: exact('1e300') };
const failing = { ...record('stock', { DATABASE: 'db-old' }), delivery: { attempts: 1 } };
const deadLetters = async (space) => (await api('GET', `/v1/spaces/${space}/dead-letters`)).total;
const emit = (space, event, headers) => {
  const cloudEvent = { 'ce-specversion': '1.0', 'ce-type': event, 'ce-source': '/', 'ce-id': crypto.randomUUID() };
  return api('POST', nodes[0].events, data, { headers: { space, ...cloudEvent, ...headers } });
};

for (const space of ['default', 'staging']) {
  await api('POST', `/v1/spaces/${space}/functions`, failing);
  await api('POST', `/v1/spaces/${space}/subscriptions`, {
    event: 'low',
    functionId: 'stock',
    delivery: { attempts: 1 },
  });
}
await api('POST', `${SPACE}/functions`, { ...record('invoice'), delivery: { concurrentPerGroup: 1 } });
await api('POST', `${SPACE}/subscriptions`, { event: 'placed', functionId: 'invoice' });
await api('POST', `${SPACE}/functions/invoice/pause`);
const schedule = `${SPACE}/schedules/nightly`;
const nightly = { cron: '0 3 1 1 *', timeZone: 'Asia/Tokyo', functionId: 'invoice', data, overlap: 'skip' };
await api('POST', `${SPACE}/schedules`, { scheduleId: 'nightly', ...nightly, metadata: { team: 'billing' } });
const ada = await addUser('ada@example.com', 'admin');
await settle();
for (const space of ['default', 'default', 'staging']) await emit(space, 'low');
const failed = await enqueue('stock', { payload: data });
const page = await openConsole(nodes[0].config);
await signIn(page, ada.email);
const main = page.getByRole('main');

await step('numbers are shown and stored exactly', async () => {
  await waitForExecution(failed, 'failed');
  await visit(page, `executions/${failed}`);
  await see(main, `"account": ${LARGE}`);
  await see(main, '"ratio": 1.0');

  const before = await stored(schedule);
  await visit(page, 'schedules');
  await see(main, 'Jan 1, 03:00:00 GMT+9');
  await button(page, 'Pause').click();
  await button(page, 'Resume').waitFor();
  assert.deepEqual(await stored(schedule), { ...before, enabled: false });
  assert.deepEqual(before.data, data);
});

await step('a save keeps the change of another client, and shows a conflict', async () => {
  const before = await stored(schedule);
  let dialog = await openDialog(page, { opener: 'Edit', fields: { When: '0 4 1 1 *' } });
  await changeElsewhere(schedule, { enabled: true });
  await submit(dialog);
  assert.deepEqual(await stored(schedule), { ...before, cron: '0 4 1 1 *', enabled: true });

  dialog = await openDialog(page, { opener: 'Edit', fields: { When: '0 5 1 1 *' } });
  await changeElsewhere(schedule, { cron: '0 6 1 1 *' });
  await reject(dialog, 'Someone else has changed cron');
  assert.equal((await stored(schedule)).cron, '0 6 1 1 *');
});

await step('a form cannot be closed or repeated while it saves, and creating does not replace', async () => {
  const creation = { at: 'secrets', opener: 'Set secret', fields: { Name: 'api-key', Value: 'one' } };
  const dialog = await openDialog(page, creation);
  const release = await holdChanges(page);
  await dialog.getByRole('button').first().dblclick({ force: true });
  await dialog.getByRole('button', { name: 'Cancel', disabled: true }).waitFor();
  for (let presses = 0; presses < 3; presses++) await page.keyboard.press('Escape');
  await dialog.waitFor();
  assert.equal(await release(), 1);
  await see(page, 'Saved api-key');

  const before = await stored(`${SPACE}/secrets`);
  await reject(await openDialog(page, creation), 'already exists');
  assert.deepEqual(await stored(`${SPACE}/secrets`), before);
});

await step('publishing again after a lost response queues one event', async () => {
  await eventually(async () => assert.equal(await deadLetters('default'), 2));
  await visit(page, 'events');
  await page.getByLabel('Type').fill('placed ');
  await page.getByText('Path and attributes').click();
  await page.getByLabel('Attributes').fill('{"partitionkey": "a"}');
  await loseResponse(page, new RegExp(`:${new URL(nodes[0].events).port}/`));
  await button(page, 'Publish').click();
  await see(main, 'No response from');
  await button(page, 'Publish').click();
  await see(page, 'Published placed.');
  assert.equal((await api('GET', `${SPACE}/groups/events`)).events.length, 1);
});

await step('Cancel all keeps the work that arrives after its count', async () => {
  const counted = [await enqueue('invoice', { group: 'a' }), await enqueue('invoice', { group: 'a' })];
  await emit('default', 'placed', { 'ce-partitionkey': 'a' });
  const at = 'executions?function=invoice';
  const dialog = await openDialog(page, { at, opener: 'Cancel all', fields: { 'to confirm': '4' } });
  await see(dialog, '4 in total');
  const later = [await enqueue('invoice', { group: 'a' }), await enqueue('invoice', { group: 'b' })];
  await emit('default', 'placed', { 'ce-partitionkey': 'b' });
  await press(dialog);
  await see(page, '2 of 2 executions cancelled. 2 of 2 events cancelled.');
  for (const id of counted) await waitForExecution(id, 'cancelled');
  for (const id of later) await waitForExecution(id, 'queued');
  const { events } = await api('GET', `${SPACE}/groups/events`);
  assert.deepEqual(
    events.map(({ group }) => group),
    ['b'],
  );
});

await step('Delete all deletes the counted dead letters of the selected space', async () => {
  await eventually(async () => assert.equal(await deadLetters('staging'), 1));
  const fields = { 'to confirm': '1 dead letter' };
  const dialog = await openDialog(page, { at: 'dead-letters?space=staging', opener: 'Delete all', fields });
  await emit('staging', 'low');
  await eventually(async () => assert.equal(await deadLetters('staging'), 2));
  await submit(dialog);
  await see(page, '1 dead letter deleted');
  await see(main, 'default (2)');
  assert.deepEqual([await deadLetters('default'), await deadLetters('staging')], [2, 1]);
});

await finish();
