// What operators and members do in the console.

import assert from 'node:assert/strict';
import { describeProcessors } from '../src/lib/nodes.js';
import { button, finish, link, openConsole, see, signIn, submitDialog, visit } from './support/browser.js';
import {
  PASSWORD,
  SPACE,
  addUser,
  api,
  invoke,
  keepBusy,
  nodes,
  openShop,
  record,
  settle,
  submit,
  waitForExecution,
} from './support/cluster.js';
import { eventually, step } from './support/wait.js';

await openShop();
await addUser('ada@example.com', 'admin');
const homeName = (await invoke(nodes[0], 'catalog')).headers.get('x-hearth-node');
const home = nodes.find(({ name }) => name === homeName);
const survivors = nodes.filter((node) => node !== home);
keepBusy(200);
const page = await openConsole(survivors[0].config);
await signIn(page, 'ada@example.com');

/** Runs a task from the overview, and counts its clicks. */
async function task(name, clicksMax, run) {
  await visit(page, 'overview');
  await page.evaluate(() => {
    window.clicks = 0;
    window.onpointerdown = () => void window.clicks++;
  });
  await step(name, async () => {
    await run();
    const clicks = await page.evaluate(() => window.clicks);
    assert.ok(clicks <= clicksMax, `${clicks} clicks`);
    return `${clicks} click(s)`;
  });
}

await task('find out why a function fails, and roll it back', 5, async () => {
  await link(page, 'checkout is failing').click();
  await link(page.getByRole('row', { name: 'database unavailable' }), 'View logs').click();
  await see(page, 'cannot connect to db-old');
  await link(page, 'Versions').click();
  await button(page, 'Roll back to this version').click();
  await see(page, 'db-old → db-main');
  await button(page.getByRole('dialog'), 'Roll back').click();
  await see(page, 'has the settings of version 1');
  for (const node of nodes) await eventually(async () => assert.ok((await invoke(node, 'checkout')).ok));
});

await step('roll back an alias, and delete a selected dead letter', async () => {
  await submitDialog(page, 'Roll back');
  await see(page, 'prod now calls version 1');
  await visit(page, 'dead-letters');
  await page.getByRole('checkbox').first().check();
  await submitDialog(page, 'Delete selected', { 'to confirm': '1 dead letter' });
  await see(page, '5 dead letters');
});

await task('redrive dead letters after the fix', 3, async () => {
  const { deadLetters } = await api('GET', `${SPACE}/dead-letters`);
  await link(page, 'Events were not delivered').click();
  await submitDialog(page, 'Redrive all');
  await see(page, '5 dead letters queued again');
  await see(page, 'No dead letters');
  for (const { id, eventId } of deadLetters) {
    await eventually(async () => {
      const { steps } = await api('GET', `${SPACE}/events?id=${eventId}`);
      assert.equal(steps.findLast(({ delivery }) => delivery === id).state, 'delivered');
    });
  }
});

await step('edit a function, and keep its previous settings', async () => {
  const path = `${SPACE}/functions/send-receipt`;
  const changed = { ...(await api('GET', path)), metadata: { team: 'billing' } };
  await visit(page, 'functions/send-receipt/settings');
  await submitDialog(page, 'Edit', { Record: JSON.stringify(changed) });
  await see(page, 'metadata.team');
  assert.equal((await api('GET', `${path}/versions/1`)).function.metadata, undefined);
});

await step('a rollback keeps the settings that it replaces', async () => {
  await visit(page, 'functions/send-receipt/versions');
  await submitDialog(page, 'Roll back to this version');
  await see(page, 'Before the rollback to version 1');
  const kept = await api('GET', `${SPACE}/functions/send-receipt/versions/2`);
  assert.deepEqual(kept.function.metadata, { team: 'billing' });
});

await step('a secret is not shown again, and deleting it takes its name', async () => {
  await visit(page, 'secrets');
  await submitDialog(page, 'Set secret', { Name: 'db-password', Value: 'hunter2' });
  await button(page, 'Delete').press('Enter');
  await page.getByLabel('to confirm').fill('db');
  await page.keyboard.press('Enter');
  await see(page, 'Nothing was deleted');
  await page.keyboard.press('Escape');
  assert.equal(await page.evaluate(() => document.activeElement.textContent), 'Delete');
  assert.doesNotMatch(await page.content(), /hunter2/);
  await submitDialog(page, 'Delete', { 'to confirm': 'db-password' });
  await see(page, 'No secrets yet');
});

await step('create a schedule, a subscription, a limit, a key, a user and a member', async () => {
  for (const [path, opener, fields, shown] of [
    ['schedules', 'New schedule', { Name: 'report', When: '12h', Function: 'catalog' }, 'every 12h'],
    ['functions/catalog/subscriptions', 'New subscription', { Event: 'stock.low' }, 'stock.low'],
    ['spaces', 'Edit', { Functions: '77' }, /^77$/],
    ['keys', 'New key', { Name: 'deploy' }, /^hk_/],
    ['users', 'New user', { Email: 'bob@example.com', Password: PASSWORD }, 'bob@example.com'],
    ['members', 'Add member', { Email: 'bob@example.com' }, 'bob@example.com'],
  ]) {
    await visit(page, path);
    await submitDialog(page, opener, fields);
    await see(page.getByRole('main'), shown);
  }
});

await step('a member cancels, retries and pages through executions, and pauses a function', async () => {
  const refund = (DATABASE) => ({ ...record('refund', { DELAY_MS: '200', DATABASE }), delivery: { attempts: 1 } });
  await api('POST', `${SPACE}/functions`, refund('db-old'));
  await settle();
  const failed = await submit('refund');
  const delayed = await submit('send-receipt', { delay_seconds: 3600 });
  await waitForExecution(failed, 'failed');
  const member = await openConsole(survivors[0].functions);
  await signIn(member, 'bob@example.com');
  const select = (name, value) => member.getByRole('combobox', { name }).selectOption(value);

  await link(member, 'Runs').click();
  await link(member, 'Executions').click();
  await link(member, failed).waitFor();
  await select('Function', 'send-receipt');
  await link(member, failed).waitFor({ state: 'detached' });
  await link(member, delayed).click();
  await submitDialog(member, 'Cancel execution');
  await see(member, /^cancelled$/);
  await waitForExecution(delayed, 'cancelled');

  await link(member, 'Executions').click();
  await link(member, delayed).waitFor();
  await select('Status', 'failed');
  await link(member, delayed).waitFor({ state: 'detached' });
  await link(member, failed).click();
  await see(member, 'database unavailable');
  await see(member, '"order": 1042');
  await see(member.getByRole('log'), 'cannot connect to db-old');
  await api('PUT', `${SPACE}/functions/refund`, refund('db-main'));
  await settle();
  await submitDialog(member, 'Retry');
  await see(member, /^succeeded$/);
  await see(member, '{"order":1042}');
  const { retriedAs } = await waitForExecution(failed, 'failed');
  await link(member, failed).click();
  await link(member, retriedAs).waitFor();
  assert.equal(await button(member, 'Retry').count(), 0);

  await Promise.all(Array.from({ length: 50 }, () => submit('refund', { delay_seconds: 3600 })));
  await link(member, 'Executions').click();
  await link(member, 'Older').click();
  await link(member, failed).waitFor();
  assert.equal(await member.getByRole('table', { name: 'Executions' }).locator('tbody tr').count(), 3);

  await visit(member, 'functions/refund');
  await submitDialog(member, 'Pause function');
  await see(member, 'Paused since');
  const held = await submit('refund');
  await visit(member, 'queues');
  await see(member.getByRole('row', { name: 'refund' }), /^paused$/);
  await visit(member, 'executions?function=refund&status=queued');
  await waitForExecution(held, 'queued');
  await button(member, 'Cancel all').click();
  await see(member, '51 executions of function refund selected');
  await member.getByLabel('to confirm').fill('51');
  await member.keyboard.press('Enter');
  await see(member, '51 of 51 executions cancelled');
  await waitForExecution(held, 'cancelled');
  await visit(member, 'functions/refund');
  await submitDialog(member, 'Resume function');
  await waitForExecution(await submit('refund'), 'succeeded');
  await member.close();
});

await step('a member sees the space and no nodes; the session is only in the tab, and can be revoked', async () => {
  const member = await openConsole(survivors[0].functions);
  await signIn(member, 'bob@example.com');
  await link(member, 'catalog').waitFor();
  assert.equal(await member.getByText(/^(Cluster|Users|Nodes|Domains|Backups)$/).count(), 0);
  await link(member, 'Access').click();
  await link(member, 'API keys').waitFor();
  assert.equal(await link(member, 'Users').count(), 0);
  await link(member, 'Overview').click();
  await link(member, 'catalog').waitFor();
  assert.deepEqual(await member.context().storageState(), { cookies: [], origins: [] });
  const saved = () => member.evaluate(() => JSON.parse(sessionStorage.getItem('hearth.session')));
  const reload = async (text) => {
    await member.reload();
    await see(member, text);
  };
  const first = await saved();
  await reload('Traffic');
  const refused = JSON.stringify({ ...first, token: 'expired' });
  await member.evaluate((session) => sessionStorage.setItem('hearth.session', session), refused);
  await reload('Traffic');
  assert.notEqual((await saved()).refreshToken, first.refreshToken);
  await button(member, 'Sign out').click();
  await see(member, 'Closing this tab signs you out');
  assert.equal(await saved(), null);
  await signIn(member, 'bob@example.com');
  const { members } = await api('GET', `${SPACE}/members`);
  await api('DELETE', `${survivors[0].config}/v1/users/${members[0].id}?confirm=true`);
  await visit(member, 'functions');
  await see(member, 'Closing this tab signs you out');
  assert.equal(await saved(), null);
  await member.close();
});

await step('a page that cannot be loaded says why, and recovers', async () => {
  const tab = await openConsole(survivors[0].config);
  const about = `http://${new URL(tab.url()).hostname}:${new URL(survivors[0].functions).port}/`;
  await signIn(tab, 'ada@example.com');
  const heading = (name) => tab.getByRole('heading', { name, exact: true, level: 1 }).waitFor();

  await tab.context().setOffline(true);
  await visit(tab, 'secrets');
  await see(tab.getByRole('alert'), 'The node is not responding');
  await tab.context().setOffline(false);
  await heading('Secrets');

  const answers = [
    ['Queues', '**/QueuesPage.js', { status: 404 }, 'could not be loaded'],
    [
      'Users',
      about,
      { json: { version: '99.0.0' }, headers: { 'access-control-allow-origin': '*' } },
      'runs Hearth 99',
    ],
  ];
  for (const [title, url, answer, reason] of answers) {
    await eventually(async () =>
      assert.ok(await tab.evaluate((url) => performance.getEntriesByName(url).length, about)),
    );
    await tab.route(url, (route) => route.fulfill(answer));
    await visit(tab, title.toLowerCase());
    await see(tab.getByRole('alert'), reason);
    await tab.unroute(url);
    await button(tab, 'Reload the console').click();
    await heading(title);
  }
  await tab.close();
});

await step('the load of processors is described in words', () => {
  const full = { total: 2, asked: 0, pressurePercent: 100, saturated: true };
  const foreign = '2 CPUs, 100% busy (saturated) · no instance is busy, so the load comes from other processes';
  assert.equal(describeProcessors(full), foreign);
  const light = { total: 1, asked: 0.5, pressurePercent: 35, saturated: false };
  assert.equal(describeProcessors(light), '1 CPU, 35% busy · busy instances may use 0.5 CPUs');
});

await task('see a node die and its work move', 1, async () => {
  const card = ({ name }) => page.getByRole('region', { name: `Node ${name}` });
  await link(page, 'Cluster').click();
  await link(card(home), 'catalog').waitFor();
  await see(card(home), /CPUs?, \d+% busy/);
  process.kill(home.pid, 'SIGKILL');
  await see(card(home), /^(silent|dead)$/);
  assert.equal(await card(home).getByRole('link').count(), 0);
  const moved = card(survivors[0]).or(card(survivors[1])).getByRole('listitem').filter({ hasText: 'catalog' });
  await see(moved, /warm|frozen/);
});

await step('calls and logs name the dead node', async () => {
  for (const noun of ['call', 'line']) {
    await visit(page, noun === 'call' ? 'calls' : 'logs');
    await see(page, `Incomplete response from ${home.name}, so ${noun}s may be missing`);
  }
});

await finish();
