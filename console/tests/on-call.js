// What someone who is on call sees of an application with a failing function and a failed release.

import assert from 'node:assert/strict';
import { readFileSync, writeFileSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { axisMax } from '../src/lib/axis.js';
import { excerpt } from '../src/lib/format.js';
import { applicationHealth, findOnset } from '../src/lib/health.js';
import { findCause, lineTone } from '../src/lib/log-lines.js';
import { sumHistories } from '../src/lib/rates.js';
import { button, finish, link, openConsole, see, signIn, visit } from './support/browser.js';
import { SPACE, addUser, api, deploy, dir, nodes, record, settle, visitDomain } from './support/cluster.js';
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
  // A worker in a crash loop looks healthy between its crashes.
  const findings = [{ severity: 'error', subject: 'function/jobs', problem: 'jobs keeps crashing' }];
  const { state, faults } = applicationHealth({ ...application, findings }, { functions: [entry('jobs', {})] });
  assert.deepEqual([state, faults[0].detail], ['failing', 'jobs keeps crashing']);
  for (const [check, subject, expected] of [
    ['background_work', 'function/web', 'degraded'],
    ['schedules', 'schedule/nightly', 'degraded'],
    ['schedules', 'schedule/other', 'healthy'],
  ]) {
    const found = { schedules: ['nightly'], findings: [{ severity: 'warning', check, subject, problem: '' }] };
    assert.equal(applicationHealth({ ...application, ...found }, { functions: [entry('jobs', {})] }).state, expected);
  }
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

await step('axes end at a round number, and excerpts keep both ends', () => {
  assert.deepEqual([0, 0.001, 1, 8.2, 55, 1001].map(axisMax), [1, 0.1, 1, 10, 60, 2000]);
  assert.equal(excerpt('x'.repeat(302)), 'x'.repeat(302));
  assert.equal(excerpt(`abc${'x'.repeat(100)}def`, 6), 'abc … (100 characters omitted) … def');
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

await step('logs fit a phone, follow new output and can be downloaded', async () => {
  await page.setViewportSize({ width: 390, height: 844 });
  await visit(page, 'logs?function=web');
  const log = page.getByRole('log');
  await see(log, 'rendering');
  const filters = await page.locator('.filters').boundingBox();
  assert.ok(filters.y + filters.height < 280, JSON.stringify(filters));
  await button(page, 'Follow').click();
  for (const path of ['/first', '/second']) {
    await eventually(async () => assert.equal(await visitDomain('web.localhost', path), 200));
    await see(log.locator('.message'), `GET ${path}`);
  }
  const [download] = await Promise.all([page.waitForEvent('download'), button(page, 'Download').click()]);
  assert.match(readFileSync(await download.path(), 'utf8'), /web stderr "GET \/second/);
  await button(page, 'Filters (1)').click();
  await page.getByLabel('Time range').waitFor();
  await page.setViewportSize({ width: 1280, height: 800 });
});

await step('calls show event types and whole tracebacks, and can be limited to the last hour', async () => {
  const error = `Traceback:\n${'  File "pay.py", line 7, in charge\n'.repeat(40)}${CAUSE}`;
  const call = { functionId: 'pay', trigger: 'event', startedAtMs: Date.now(), durationUs: 1, node: 'n1' };
  const calls = [
    { ...call, invocationId: 'a', eventType: 'order.placed', error },
    { ...call, invocationId: 'b' },
  ];
  const isCallList = (url) => url.pathname.endsWith('/calls');
  await page.route(isCallList, (route) => route.fulfill({ json: { calls } }));
  await visit(page, 'calls');
  await row('pay event succeeded').waitFor();
  const traceback = row('order.placed').locator('pre');
  assert.match(await traceback.innerText(), /^Traceback:\n.*lines omitted.*\nKeyError[^\n]*$/s);
  await button(page, 'Show full error').click();
  await eventually(async () => assert.equal(await traceback.innerText(), error));
  const beforeMs = Date.now();
  const sent = page.waitForResponse(/\/calls\?sinceMs=\d+&limit/);
  await page.getByLabel('Time range').selectOption('Last hour');
  const endMs = Number(new URL((await sent).url()).searchParams.get('sinceMs')) + 3_600_000;
  assert.ok(endMs >= beforeMs - 1000 && endMs <= Date.now() + 1000);
  await page.unroute(isCallList);
});

await step('usage appears beside the limits of the live release, and as a dash if it is not reported', async () => {
  await api('PUT', `${SPACE}/functions/web`, { ...web.function, limits: { memoryMb: 999 } });
  const activity = await api('GET', `${SPACE}/activity`);
  const usage = { instances: 2, cpuCores: 0.5, memoryBytes: 70 << 20, instanceMemoryBytesMax: 40 << 20 };
  for (const entry of activity.functions) entry.usage = entry.functionId === 'web' ? usage : undefined;
  const body = `event: activity\ndata: ${JSON.stringify(activity)}\n\n`;
  await page.route('**/live', (route) => route.fulfill({ body }));
  await visit(page, 'functions');
  await row(/^web .* 0\.25 \/ 1 40 MiB \/ 512 MiB/).waitFor();
  await row(/^pay .* – \/ 1 – \/ 512 MiB/).waitFor();
  await page.unroute('**/live');
});

await step('at most ten links lead to all pages, and each tab has its own URL', async () => {
  const navigation = (name) => page.getByRole('navigation', { name });
  assert.ok((await navigation('Main').getByRole('link').count()) <= 10);
  for (const [section, paths] of Object.entries({
    Runs: ['calls', 'executions', 'events', 'queues', 'dead-letters'],
    Storage: ['volumes', 'secrets'],
    Cluster: ['cluster', 'domains', 'backups'],
    Access: ['members', 'spaces', 'users', 'keys', 'audit'],
  })) {
    for (const path of paths) {
      await visit(page, path);
      await navigation(section).locator(`[aria-current][href^="#/${path}?"]`).waitFor();
      await see(navigation('Main').locator('[aria-current]'), section);
    }
  }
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
  await api('PUT', '/v1/cluster/backups/password', await api('POST', '/v1/cluster/backups/password'));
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
