// What someone who is on call sees of an application with a failing function and a failed release.

import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { applicationHealth, findOnset } from '../src/lib/health.js';
import { findCause, lineTone } from '../src/lib/log-lines.js';
import { sumHistories } from '../src/lib/rates.js';
import { button, finish, link, openConsole, see, signIn, visit } from './support/browser.js';
import { addUser, api, deploy, dir, nodes, record, settle, visitDomain } from './support/cluster.js';
import { eventually, step } from './support/wait.js';

const { SCREENSHOTS } = process.env;
const CAUSE = "KeyError: 'currency' <img src=x>";
const TRACEBACK = `Traceback (most recent call last):\n  File "pay.py", line 7, in charge\n${CAUSE}`;

await step('an application is as well as its worst function', () => {
  const application = { space: 's', release: 1, functions: { web: 1, jobs: 1 }, workers: new Map([['jobs', 2]]) };
  const entry = (functionId, { warm = 2, unhealthy = 0, errorsPerSecond = 0, errorsLastHour = 0 }) => ({
    space: 's',
    functionId,
    rates: { callsPerSecond: 1, errorsPerSecond },
    callsLastHour: 10,
    errorsLastHour,
    nodes: { n1: { warm, frozen: 0, unhealthy } },
  });
  for (const [web, jobs, expected] of [
    [{}, {}, 'healthy'],
    [{}, { errorsPerSecond: 1, errorsLastHour: 10 }, 'healthy'],
    [{ errorsLastHour: 5 }, {}, 'recent errors'],
    [{ unhealthy: 1 }, {}, 'degraded'],
    [{}, { warm: 1 }, 'degraded'],
    [{ errorsPerSecond: 1 }, {}, 'failing'],
    [{ unhealthy: 2 }, {}, 'failing'],
    [{}, { warm: 0 }, 'failing'],
  ]) {
    const functions = [entry('web', web), entry('jobs', jobs)];
    assert.equal(applicationHealth(application, { functions }).state, expected, JSON.stringify([web, jobs]));
  }
  assert.equal(applicationHealth(application).state, 'unknown');
});

await step('histories are added by time, and a pause does not end a failure', () => {
  const rates = (mark) => ({ callsPerSecond: Number(mark !== ' '), errorsPerSecond: Number(mark === 'x') });
  const history = (marks, startMs = 0) => ({ startMs, stepMs: 10, steps: [...marks].map(rates), missing: [] });
  assert.deepEqual(findOnset(history('x. x x ')), { atMs: 30, followsSuccess: true });
  assert.deepEqual(findOnset(history(' xx')), { atMs: 10, followsSuccess: false });
  assert.equal(findOnset(history('..')).atMs, undefined);
  const { steps } = sumHistories([history('x. ', 10), history(' x.')]);
  assert.deepEqual(steps, [
    rates(' '),
    { callsPerSecond: 2, errorsPerSecond: 2 },
    { callsPerSecond: 2, errorsPerSecond: 0 },
  ]);
});

await step('only lines that look like errors are red', () => {
  for (const [text, tone] of [
    ['127.0.0.1 - - [31/Jan/2027 03:00:00] "GET /error HTTP/1.1" 200 -', undefined],
    ['[2027-01-31 03:00:00] [INFO] Booting worker, 0 failed', undefined],
    ['listening on port 8000', undefined],
    ['"POST /pay HTTP/1.1" 502 0', 'bad'],
    ['    at charge (pay.js:7:3)', 'bad'],
    [CAUSE, 'bad'],
  ]) {
    assert.equal(lineTone({ stream: 'stderr', text }), tone, text);
  }
  const lines = [...TRACEBACK.split('\n'), 'request failed'].map((text) => ({ stream: 'stderr', text }));
  assert.equal(findCause(lines), CAUSE);
});

const served = (id, env) => ({
  function: { ...record(id, { DELAY_MS: '200', ...env }), eventFormat: 'raw' },
  domains: [`${id}.localhost`],
});
const web = served('web', { STDERR: 'rendering' });
const brokenPay = served('pay', { DATABASE: 'db-old', STDERR: TRACEBACK });
await addUser('ada@example.com', 'admin');
await deploy('shop', { functions: { web, pay: served('pay') } });
await settle();
const page = await openConsole(nodes[0].config);
await signIn(page, 'ada@example.com');
const main = page.getByRole('main');
const row = (name) => main.getByRole('row', { name });
const save = (name) =>
  SCREENSHOTS && page.screenshot({ path: `${SCREENSHOTS}/on-call-${name}.png`, fullPage: true, caret: 'initial' });

await visit(page, 'applications');
await see(row('shop'), /^healthy$/);
const brokenAtMs = Date.now();
await deploy('shop', { functions: { web, pay: brokenPay } });
const release = [process.execPath, '-e', 'process.exitCode = 3'];
await deploy('shop', { functions: { web: { ...served('web'), release }, pay: brokenPay } });
await eventually(async () => assert.equal(await visitDomain('pay.localhost', '/charge'), 500));
void (async () => {
  for (;;) {
    await Promise.allSettled([visitDomain('web.localhost', '/home'), visitDomain('pay.localhost', '/charge')]);
    await sleep(300);
  }
})();

await step('the list names the failing function and the failed release', async () => {
  await see(row('shop'), /^failing$/);
  await see(row('shop'), 'pay is failing · release 3 failed');
  await save('applications');
});

await step('the overview has the cause, its beginning, the domain and the releases', async () => {
  await visit(page, 'overview');
  await button(page, '5 minutes').click();
  const problem = main.getByRole('listitem').filter({ hasText: 'pay is failing' });
  for (const text of ['in the application shop', CAUSE, 'Affects pay.localhost']) await see(problem, text);
  const sinceMs = Date.parse(await problem.locator('time').getAttribute('datetime'));
  assert.ok(sinceMs >= brokenAtMs - 5000 && sinceMs <= Date.now(), `${sinceMs - brokenAtMs} ms`);
  await see(row('shop'), /^failing$/);
  await see(main, 'shop 3 (failed)');
  assert.equal(await page.locator('main img').count(), 0);
  await save('overview');
});

await step('the application has states, instances and charts, and no value exceeds its peak', async () => {
  await link(main, 'Release 3 of shop failed').click();
  await see(page.locator('[aria-live=polite]'), /^failing$/);
  await row(/^pay failing 2 1 warm on .+ MiB [\d.]+ 100%/).waitFor();
  await row(/^web active 1 1 warm on .+ MiB [\d.]+ 0%/).waitFor();
  await see(main, CAUSE);
  const errors = page.getByRole('figure').filter({ hasText: 'Errors per second' });
  await eventually(async () => assert.equal(await errors.locator('.mark').count(), 3));
  await save('application');
  await button(page, '1 day').click();
  await eventually(async () => {
    const start = await errors.locator('.x-axis time').first().getAttribute('datetime');
    assert.ok(Date.now() - Date.parse(start) > 80_000_000);
  });
  const [now, peak] = (await errors.innerText()).match(/[\d.]+/g).map(Number);
  assert.ok(now > 0 && now <= peak, `${now} and ${peak}`);
  const [top, middle, bottom] = (await errors.locator('.y-axis span').allTextContents()).map(Number);
  assert.ok(top > 0);
  assert.deepEqual([middle, bottom], [top / 2, 0]);
});

await step('logs name call and release, and are selected by failure and period', async () => {
  const log = page.getByRole('log');
  await visit(page, 'logs');
  await see(log, 'release 2 GET /home 200');
  await see(log.locator('.bad'), CAUSE);
  await see(log, '"GET /home HTTP/1.1" 200');
  assert.equal(await log.locator('.bad', { hasText: /" 200|rendering/ }).count(), 0);
  await save('logs');
  await page.getByRole('combobox', { name: 'Status' }).selectOption('failed');
  await see(main, /Written during \d+ failed call/);
  await see(log, CAUSE);
  assert.doesNotMatch(await log.innerText(), /home/);

  // The browser's zone is UTC. An input leaves out seconds that are zero.
  const setPeriod = async (fromMs, toMs) => {
    for (const [label, ms] of Object.entries({ From: fromMs, To: toMs })) {
      await page.getByLabel(label, { exact: true }).fill(new Date(ms).toISOString().slice(0, 19).replace(/:00$/, ''));
    }
    await button(page, 'Apply').click();
  };
  await page.getByLabel('Time range').selectOption('Custom range');
  await setPeriod(brokenAtMs - 7_200_000, brokenAtMs - 3_600_000);
  await see(main, 'No matching log lines');
  await setPeriod(brokenAtMs, Date.now());
  await link(log, 'GET /charge 500').click();
  await see(main, 'Written during invocation');
  await see(log, CAUSE);
});

await step('a function names its application, and its editor names hearth up', async () => {
  await visit(page, 'functions/pay/settings');
  await see(main, 'Part of the application shop');
  await button(page, 'Edit').click();
  await see(page.getByRole('dialog'), /does not affect live traffic.*hearth up/s);
  await save('edit');
  await link(page.getByRole('dialog'), 'shop').click();
  await see(main, 'Releases');
});

await step('an admin sees the domains of all spaces, and the backups', async () => {
  await api('POST', '/v1/spaces/blog/functions', record('posts'));
  await api('POST', '/v1/spaces/blog/domains', { name: 'blog.localhost', functionId: 'posts' });
  await settle();
  await link(page, 'Cluster').click();
  await link(page, 'Domains').click();
  await row(/pay\.localhost.* default shop pay:live – missing/).waitFor();
  await row(/blog\.localhost.* blog – posts/).waitFor();
  assert.equal(await main.getByText('hearth certificate upload').count(), 1);
  await save('domains');
  await api('PUT', '/v1/cluster/backups/schedule', { destination: `${dir}/backups`, keep: 3 });
  await api('POST', '/v1/cluster/backups');
  await link(page, 'Backups').click();
  await see(main, 'every 6 h, keeping 3');
  await see(main, /by node \S+/);
  await save('backups');
});

await step('a worker takes no calls, and its application fails when it is down', async () => {
  const script = `const check = () => { if (fs.existsSync(process.argv[1])) throw new Error('the broker is gone'); };
    check(); setInterval(check, 100);`;
  const provider = { command: [process.execPath, '-e', script, `${dir}/broker-gone`] };
  const mailer = { function: { functionId: 'mailer', type: 'process', worker: true, provider } };
  assert.equal((await deploy('mail', { functions: { mailer } })).status, 'live');
  await visit(page, 'functions/mailer');
  await see(main, 'process worker');
  assert.equal(await link(main, 'Call').count(), 0);
  await link(main, 'mail').click();
  await row('mailer worker running').waitFor();
  writeFileSync(`${dir}/broker-gone`, '');
  await link(main, 'mailer is down').waitFor();
  await see(page.locator('[aria-live=polite]'), /^failing$/);
  await see(main.locator('.diagnosis'), 'Error: the broker is gone');
  await save('worker');
});

await finish();
