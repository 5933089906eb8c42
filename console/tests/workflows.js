// Workflows of an application after a release has fixed their code: resuming them, and moving them to the latest code.

import assert from 'node:assert/strict';
import { button, finish, openConsole, see, signIn, submitDialog, visit } from './support/browser.js';
import {
  SPACE,
  addUser,
  api,
  deploy,
  durableRecord,
  nodes,
  settle,
  submit,
  waitForExecution,
} from './support/cluster.js';
import { eventually, step } from './support/wait.js';

async function release(EDITION) {
  const record = durableRecord('order');
  record.provider.command[record.provider.command.length - 1] = 'order.handler';
  record.provider.env.EDITION = EDITION;
  assert.equal((await deploy('shop', { functions: { order: { function: record } } })).status, 'live');
  await settle();
}

const waitForWorkflow = (id, isWanted) =>
  eventually(async () => assert.ok(isWanted((await api('GET', `${SPACE}/executions/${id}`)).workflow)));

await release('broken');
const failed = [];
const waiting = [];
for (let count = 0; count < 2; count++) {
  failed.push(await submit('order', { payload: 'urgent' }));
  waiting.push(await submit('order', { payload: 'normal' }));
}
for (const id of failed) await waitForExecution(id, 'failed');
for (const id of waiting) await waitForWorkflow(id, ({ isWaiting }) => isWaiting);
await release('fixed');

const ada = await addUser('ada@example.com', 'admin');
const page = await openConsole(nodes[0].config);
const main = page.getByRole('main');
const dialog = page.getByRole('dialog');
await signIn(page, ada.email);

await step('the timeline shows the step that failed', async () => {
  await visit(page, `executions/${failed[0]}`);
  const operations = page.getByRole('list', { name: 'Operations' });
  await see(operations, 'no carrier');
  await button(operations, 'reserve').click();
  await see(operations, 'reserved by broken');
});

await step('Resume all continues with the latest code, and repeats no step', async () => {
  await visit(page, 'executions?status=failed');
  await button(page, 'Resume all').click();
  await see(dialog, /^2 workflows of/);
  await dialog.getByLabel('Use the latest code').check();
  await button(dialog, 'Resume all').click();
  await see(page, '2 of 2 workflows resumed');
  for (const id of failed) {
    await visit(page, `executions/${id}`);
    await see(main, 'reserved by broken, shipped by fixed');
  }
});

await step('waiting workflows move to the latest code, and keep their callbacks', async () => {
  const hasMoved = ({ version, isMoving, isWaiting }) => version === 2 && !isMoving && isWaiting;
  await visit(page, `executions/${waiting[0]}`);
  await submitDialog(page, 'Move to latest code');
  await waitForWorkflow(waiting[0], hasMoved);
  await waitForWorkflow(waiting[1], ({ version }) => version === 1);
  await visit(page, 'executions?status=running');
  await button(page, 'Move all to latest code').click();
  await see(dialog, /^2 waiting workflows of/);
  await button(dialog, 'Move all to latest code').click();
  await see(page, '2 of 2 waiting workflows moved');
  for (const id of waiting) {
    await waitForWorkflow(id, hasMoved);
    await visit(page, `executions/${id}`);
    await submitDialog(page, 'Complete callback', { Result: '"approved"' });
    await see(main, 'reserved by broken, shipped by fixed');
  }
});

await finish();
