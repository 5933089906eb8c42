// The short test of the console: signing in, the first view, a broken edit, a restart, and text that looks like markup.

import assert from 'node:assert/strict';
import { accessibilityCheck } from './support/accessibility.js';
import { button, finish, openConsole, see, signIn, submitDialog, visit } from './support/browser.js';
import {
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
import { FOREIGN } from './support/foreign-text.js';
import { eventually, step } from './support/wait.js';

const { SCREENSHOTS } = process.env;

await openShop();
const ada = await addUser('ada@example.com', 'admin');
keepBusy(200);
const page = await openConsole(nodes[0].config);
const check = await accessibilityCheck(page);
await check('sign-in', 'Email');
await signIn(page, ada.email);

await step('first view', async () => {
  await see(page.getByRole('main'), 'checkout is failing');
  const sizes = await page.evaluate(() => performance.getEntries().flatMap((entry) => entry.transferSize ?? []));
  const bytes = sizes.reduce((sum, size) => sum + size);
  assert.ok(bytes > 10_000 && bytes < 150_000, `${bytes} bytes`);
  return `${bytes} bytes in ${sizes.length} responses`;
});

await check('first-view', 'Traffic');

await step('an edit that cannot start changes nothing, and a restart replaces the instance', async () => {
  const path = `${SPACE}/functions/catalog`;
  const before = await api('GET', path);
  await visit(page, 'functions/catalog/settings');
  await button(page, 'Edit').click();
  const dialog = page.getByRole('dialog');
  await dialog.getByLabel('Record').fill(JSON.stringify(record('catalog', { DATABASE: 'db-missing' })));
  await button(dialog, 'Save').click();
  await see(dialog.getByRole('alert'), 'nothing was changed');
  await button(dialog, 'Cancel').click();
  assert.deepEqual(await api('GET', path), before);
  const { versions } = await api('GET', `${path}/versions`);
  assert.doesNotMatch(JSON.stringify(versions), /db-missing/);
  assert.ok((await invoke(nodes[0], 'catalog')).ok);
  await submitDialog(page, 'Restart');
  await see(page, /Restarted \d+ instances? of catalog/);
});

await step('markup, direction marks and long lines stay text', async () => {
  const echo = record('echo', { DATABASE: 'db-old', ECHO: FOREIGN, DELAY_MS: '50' });
  await api('POST', `${SPACE}/functions`, { ...echo, delivery: { attempts: 1 }, metadata: { [FOREIGN]: FOREIGN } });
  await api('POST', `${SPACE}/functions/echo/versions`, { description: FOREIGN });
  await api('POST', `${SPACE}/subscriptions`, { event: 'echo', functionId: 'echo', delivery: { attempts: 1 } });
  await settle();
  const data = FOREIGN + 'x'.repeat(1_000_000);
  await invoke(nodes[0], 'echo', data);
  const headers = { 'content-type': 'application/cloudevents+json' };
  await api('POST', nodes[0].events, { specversion: '1.0', id: FOREIGN, source: '/', type: 'echo', data }, { headers });
  const id = await eventually(async () => (await api('GET', `${SPACE}/dead-letters?function=echo`)).deadLetters[0].id);
  const failed = await submit('echo', { payload: data });
  await waitForExecution(failed, 'failed');
  await visit(page, 'keys');
  await submitDialog(page, 'New key', { Name: '<img src=x>\u202e' });

  // Processor time, which a busy machine does not stretch.
  const devtools = await page.context().newCDPSession(page);
  await devtools.send('Performance.enable', { timeDomain: 'threadTicks' });
  const busyMs = async () =>
    1000 * (await devtools.send('Performance.getMetrics')).metrics.find(({ name }) => name === 'TaskDuration').value;
  const paths = [
    'keys',
    'functions/echo',
    'functions/echo/logs',
    'functions/echo/versions',
    'functions/echo/settings',
    'dead-letters',
    `dead-letters/${id}`,
    `executions/${failed}`,
    `events/${encodeURIComponent(FOREIGN)}`,
  ];
  let slowestMs = 0;
  for (const path of paths) {
    const before = await busyMs();
    await visit(page, path);
    await see(page.locator('.card'), '<img src=x');
    const text = await page.getByRole('main').innerText();
    slowestMs = Math.max(slowestMs, (await busyMs()) - before);
    assert.ok(text.includes('\\u202e') && !text.includes('\u202e') && text.length < 20_000, path);
    assert.equal(await page.locator('main img, main script').count(), 0, path);
    assert.ok(await page.evaluate(() => !window.injected && document.documentElement.scrollWidth <= innerWidth), path);
    if (SCREENSHOTS)
      await page.screenshot({ path: `${SCREENSHOTS}/foreign-${paths.indexOf(path)}.png`, caret: 'initial' });
  }
  assert.ok(slowestMs < 1500, `${slowestMs} ms`);
  return `${paths.length} pages, the slowest took ${Math.round(slowestMs)} ms of processor time`;
});

await finish();
