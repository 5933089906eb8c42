// Every page under load: its accessibility and its width.

import assert from 'node:assert/strict';
import { accessibilityCheck } from './support/accessibility.js';
import { button, finish, link, openConsole, see, signIn, submitDialog, visit } from './support/browser.js';
import {
  SPACE,
  addUser,
  api,
  deploy,
  durableRecord,
  keepBusy,
  nodes,
  openShop,
  record,
  settle,
  submit,
  visitDomain,
  waitForExecution,
} from './support/cluster.js';
import { FOREIGN, MARKUP } from './support/foreign-text.js';
import { eventually, step } from './support/wait.js';

await openShop();
const ada = await addUser('ada@example.com', 'admin');
await api('PUT', `${SPACE}/members/${ada.id}`);
await api('PUT', `${SPACE}/secrets/db-password`, { value: 'hunter2' });
await api('POST', `${SPACE}/schedules`, { scheduleId: 'nightly', cron: '0 3 * * *', functionId: 'catalog' });
const delayed = await submit('send-receipt', { delay_seconds: 3600 });
const [letter] = (await api('GET', `${SPACE}/dead-letters`)).deadLetters;
keepBusy(200);
const page = await openConsole(nodes[0].config);
const check = await accessibilityCheck(page);
await check('sign-in', 'Email');
await signIn(page, ada.email);

await step('axe-core finds no violation', async () => {
  await button(page, '5 minutes').click();
  await visit(page, 'events');
  await page.getByLabel('Type').fill('order.placed');
  await button(page, 'Publish').click();
  await see(page, 'Follow this event');
  await check('events', 'source is /console, the filter expects /warehouse');
  await link(page, 'Follow this event').click();
  await see(page, /^Delivered$/);
  await check('event', 'Failed permanently');
  await visit(page, 'functions/send-receipt/call');
  await button(page, 'Call function').click();
  await see(page, 'Status 200');
  await see(page.getByLabel('Phases'), 'run');
  await check('functions/call', 'received {}');
  await visit(page, `dead-letters/${letter.id}`);
  await check('dead-letter', '1042');
  await button(page, 'Delete').click();
  await check('dialog', 'to confirm');
  for (const [path, text] of Object.entries({
    queues: 'send-receipt',
    'dead-letters': 'By reason',
    executions: delayed,
    [`executions/${delayed}`]: 'Earliest start',
    schedules: 'nightly',
    secrets: 'db-password',
    members: ada.email,
    spaces: 'Settings for default',
    users: ada.email,
    keys: 'No keys yet',
    functions: 'failing',
    'functions/checkout/logs': 'cannot connect',
    'functions/checkout/versions': 'prod',
    'functions/checkout/subscriptions': 'order.placed',
    'functions/checkout/settings': 'db-old',
    'functions/checkout': 'database unavailable',
    backups: 'No backups are scheduled',
    cluster: 'catalog',
    overview: 'Traffic',
  })) {
    await visit(page, path);
    await check(path, text);
  }
});

await step('volumes show their use, their backups and their problems', async () => {
  // These nodes run no containers.
  const problems = [{ severity: 'warning', check: 'volume_use', problem: 'data is nearly full', remedy: FOREIGN }];
  const lastBackup = { takenAt: Date.now() - 600_000, pauseMs: 12 };
  const common = { space: 'default', node: 'n1', sizeMb: 100 };
  const volumes = [
    { ...common, name: 'data', functionId: 'db', state: 'mounted', usedBytes: 90 << 20, lastBackup, problems },
    {
      ...common,
      name: 'log',
      state: 'away',
      operation: { step: 'restoring log', doneBytes: 1, totalBytes: 2 },
      problems: [],
    },
  ];
  await page.route('**/v1/spaces/*/volumes', (route) => route.fulfill({ json: { volumes } }));
  await visit(page, 'volumes');
  await check('volumes', 'data is nearly full');
  for (const text of ['ago', 'restoring log']) await see(page.getByRole('main'), text);
  await page.unroute('**/v1/spaces/*/volumes');
});

await step('an application is rolled back, and its failed call leads to its logs', async () => {
  const main = page.getByRole('main');
  const site = (DATABASE, commit, release) => {
    const web = { ...record('web', { DATABASE, DELAY_MS: '200' }), eventFormat: 'raw' };
    return deploy('site', { commit, functions: { web: { function: web, domains: ['site.localhost'], release } } });
  };
  await site('db-main', 'aaaa111');
  await site('db-old', 'bbbb222');
  await eventually(async () => assert.equal(await visitDomain('site.localhost', '/cart'), 500));
  const migration = [process.execPath, '-e', 'console.log(process.argv[1]); process.exitCode = 3', FOREIGN];
  assert.equal((await site('db-new', 'cccc333', migration)).status, 'failed');

  await visit(page, 'domains');
  await check('domains', 'site.localhost');
  await visit(page, 'applications');
  await check('applications', 'site.localhost');
  await link(main, 'site').click();
  const release = (number) => page.getByRole('listitem').filter({ hasText: new RegExp(`^Release ${number}`) });
  await see(page.getByRole('row', { name: 'http://site.localhost' }), 'missing');
  await see(release(2), 'bbbb222');
  await see(release(2), 'update function web: provider.env');
  await see(release(3), 'the command failed');
  await see(main, 'Logs of a failed call');
  await see(main, 'Dashed lines mark releases');
  await check('application', `${MARKUP}\\u202e`);
  await button(release(1), 'Roll back to this release').click();
  await see(page.getByRole('dialog'), 'version 2 → version 1');
  await see(page.getByRole('dialog'), 'but not their files');
  await button(page.getByRole('dialog'), 'Roll back').click();
  await see(release(4), `${ada.email} · aaaa111 · restores release 1`);
  await see(release(4), /^live$/);
  await eventually(async () => assert.equal(await visitDomain('site.localhost', '/home'), 200));

  const search = async (text) => {
    await page.getByRole('searchbox').fill(text);
    await page.keyboard.press('Enter');
  };
  // On a phone, the filters are collapsed.
  await page.setViewportSize({ width: 1280, height: 800 });
  await link(main, 'View calls').click();
  await see(main, 'GET /home');
  await page.getByRole('combobox', { name: 'Status' }).selectOption('failed');
  await page.getByRole('row', { name: 'GET /home 200' }).waitFor({ state: 'detached' });
  await search('/nothing');
  await see(main, 'No matching calls');
  await search('/CART');
  await check('calls', 'GET /cart');
  await link(main, 'View logs').click();
  await see(page.getByRole('log'), 'cannot connect to db-old');
  await visit(page, 'logs');
  await see(page.getByRole('log'), 'received');
  await search('Connection Refused');
  await page.getByRole('log').filter({ hasNotText: 'received' }).waitFor();
  await check('logs', 'web stderr');
  await visit(page, 'audit');
  const rollback = page.getByRole('row', { name: ada.email }).filter({ hasText: 'Rollback applications › site' });
  await rollback.getByText('succeeded').waitFor();
  await check('audit', 'admin token');

  await visit(page, 'functions/web');
  for (const [range, days] of Object.entries({ '1 day': 1, '7 days': 7 })) {
    await button(page, range).click();
    await eventually(async () => {
      const start = await page.locator('.chart > small time').first().getAttribute('datetime');
      assert.equal(Math.round((Date.now() - Date.parse(start)) / 86_400_000), days);
    });
  }
});

let waiting;

await step('a workflow shows its timeline, and is completed, failed or stopped', async () => {
  const main = page.getByRole('main');
  await api('POST', `${SPACE}/functions`, durableRecord('order'));
  await settle();
  const rejected = await submit('order', { payload: 'rejected' });
  const stopped = await submit('order', { payload: 'stopped' });
  waiting = await submit('order', { payload: 'waiting' });
  await visit(page, 'functions/order/settings');
  await see(main, 'durable process');
  await submitDialog(page, 'Edit');
  assert.deepEqual((await api('GET', `${SPACE}/functions/order`)).durable, {});
  await button(page, 'Pause function').click();
  await see(page.getByRole('dialog'), 'including any accepted during the pause');
  await page.keyboard.press('Escape');
  await visit(page, 'functions/order/call');
  await page.getByLabel('Payload').fill(JSON.stringify(FOREIGN));
  await button(page, 'Start workflow').click();
  await link(page, 'Follow this workflow').click();

  await button(page, 'Complete callback').waitFor();
  const payment = page.getByRole('listitem').filter({ has: button(page, 'payment') });
  await button(payment, 'charge').click();
  await see(payment, `receipt ${MARKUP}`);
  await button(payment.getByRole('row', { name: `declined ${MARKUP}\\u202e` }), 'View logs').click();
  await see(payment.getByRole('log'), 'charging, attempt 1');
  await check('workflow', `approval ${MARKUP}\\u202e`);
  assert.equal(await page.locator('main img, main script').count(), 0);
  await submitDialog(page, 'Complete callback', { Result: '"approved"' });
  await page.getByRole('heading', { name: 'Result' }).waitFor();
  await see(main, 'approved');

  await visit(page, `executions/${rejected}`);
  await submitDialog(page, 'Fail callback', { Message: 'too expensive' });
  await see(page.locator('[aria-live=polite]'), 'failed');
  await see(page.getByRole('list', { name: 'Operations' }), 'too expensive');
  assert.equal(await button(page, 'Retry').count(), 0);
  await visit(page, `executions/${stopped}`);
  await submitDialog(page, 'Stop workflow');
  await waitForExecution(stopped, 'cancelled');
  await eventually(async () => {
    const { operations } = await api('GET', `${SPACE}/executions/${waiting}/operations`);
    assert.ok(operations.some(({ callbackId }) => callbackId));
    assert.ok((await api('GET', `${SPACE}/executions/${waiting}`)).workflow.isWaiting);
  });
  await visit(page, 'executions');
  await see(page.getByRole('row', { name: waiting }), 'waiting workflow');
});

await step('the overview leads to failed workflows', async () => {
  await visit(page, 'overview');
  await link(page, 'Workflows of order failed').click();
  await see(page.getByRole('table', { name: 'Executions' }), 'failed workflow');
});

await step('failed workflows are counted, refused with the reason, and resumed by force', async () => {
  const dialog = page.getByRole('dialog');
  const refusal = { status: 409, json: { errors: [{ message: `step ${MARKUP} ran` }] } };
  await page.route('**/resume', (route) => route.fulfill(refusal), { times: 1 });
  await button(page, 'Resume all').click();
  await see(dialog, /^1 workflow of/);
  await button(dialog, 'Resume all').click();
  await check('resume', `step ${MARKUP} ran`);
  await dialog.getByLabel('Force').check();
  const sent = page.waitForRequest('**/resume');
  await button(dialog, 'Resume all').click();
  assert.deepEqual((await sent).postDataJSON(), { force: true, latest: false });
  await see(page, '1 of 1 workflow resumed');
});

await step('the list of users names the spaces of a viewer', async () => {
  await api('PUT', `${SPACE}/viewers/${ada.id}`);
  await visit(page, 'users');
  await see(page.getByRole('row', { name: ada.email }), 'default (viewer)');
});

await step('a viewer is offered no rollback, call or event, and cannot end a workflow', async () => {
  await api('PATCH', `/v1/users/${ada.id}?confirm=true`, { role: 'member' });
  await visit(page, 'applications/site');
  await page.reload();
  await see(page, 'Release 4');
  assert.equal(await button(page, 'Roll back to this release').count(), 0);
  await visit(page, 'functions/web/call');
  await see(page, 'Recent failures');
  assert.equal(await link(page, 'Call').or(button(page, 'Call function')).count(), 0);
  await visit(page, 'events');
  await see(page, 'Recent deliveries');
  assert.equal(await button(page, 'Publish').count(), 0);
  await visit(page, `executions/${waiting}`);
  await see(page, 'approval waiting');
  assert.equal(await page.getByRole('button', { name: /^(Stop workflow|Move to .*|\w+ callback)$/ }).count(), 0);
  for (const [path, text] of Object.entries({ executions: waiting, 'functions/order': 'Recent failures' })) {
    await visit(page, path);
    await see(page, text);
    assert.equal(await page.getByRole('button', { name: / all$|^Pause function$/ }).count(), 0);
  }
});

await finish();
