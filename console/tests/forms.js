// Every form that stores something, beside another client and after a lost response; and the pages of users, keys and jobs.

import assert from 'node:assert/strict';
import { text } from 'node:stream/consumers';
import { button, finish, link, openConsole, see, signIn, visit } from './support/browser.js';
import {
  PASSWORD,
  SPACE,
  addUser,
  api,
  deploy,
  nodes,
  record,
  send,
  settle,
  submit as enqueue,
  waitForExecution,
} from './support/cluster.js';
import {
  LARGE,
  changeElsewhere,
  exact,
  loseResponse,
  openDialog,
  press,
  reject,
  stored,
  submit,
} from './support/saving.js';
import { eventually, step } from './support/wait.js';

const large = exact(LARGE);
const metadata = { account: LARGE };
const fn = `${SPACE}/functions/shop`;
const alias = `${fn}/aliases/prod`;
const schedule = `${SPACE}/schedules/report`;
const secrets = `${SPACE}/secrets`;
const login = (email, password) => send('POST', `${nodes[0].functions}/api/v1/users/login`, { email, password });

await api('POST', `${SPACE}/functions`, record('shop'));
for (const EDITION of ['1', '2', '3']) {
  await api('PUT', fn, { ...record('shop', { EDITION }), metadata });
  await api('POST', `${fn}/versions`, {});
}
await api('PUT', alias, { version: 1, weights: { 2: 1 / 3 }, canary: { header: 'x-canary', version: 3 } });
const report = { every: '100h', functionId: 'shop', data: { account: large }, overlap: 'skip', missed: 'skip' };
await api('POST', `${SPACE}/schedules`, { scheduleId: 'report', ...report });
await api('PATCH', SPACE, {
  events: 'open',
  limits: { functions: 30, rate: { perSecond: 500 } },
  domains: ['shop.example.com'],
});
await api('PUT', `${secrets}/api-key`, { value: LARGE });
const ada = await addUser('ada@example.com', 'admin');
const bob = await addUser('bob@example.com', 'admin');
await settle();
// From this port, the requests to the config API need a preflight.
const page = await openConsole(nodes[0].functions);
await signIn(page, ada.email);
const main = page.getByRole('main');

const EDITS = [
  {
    name: 'a schedule',
    path: schedule,
    form: { at: 'schedules', opener: 'Edit', fields: { When: '12h' } },
    elsewhere: () => changeElsewhere(schedule, { enabled: false }),
    expect: (other) => ({ ...other, every: '12h' }),
  },
  {
    name: "a schedule's data",
    path: schedule,
    form: { opener: 'Edit', fields: { Data: (data) => data.replace('{', `{"order": 9${LARGE},`) } },
    elsewhere: () => changeElsewhere(schedule, { metadata }),
    expect: (other) => ({ ...other, data: { account: large, order: exact(`9${LARGE}`) } }),
  },
  {
    name: "a function's settings",
    path: fn,
    form: {
      at: 'functions/shop/settings',
      opener: 'Edit',
      fields: { Record: (json) => json.replace('"EDITION": "3"', '"EDITION": "4"') },
    },
    elsewhere: () => changeElsewhere(fn, { metadata: { ...metadata, team: 'web' } }),
    expect: (other) => ({ ...other, provider: { ...other.provider, env: { EDITION: '4' } } }),
  },
  {
    name: 'an alias',
    path: alias,
    form: { at: 'functions/shop/versions', row: 'prod', opener: 'Edit', fields: { Version: '3' } },
    async elsewhere() {
      const { version, weights, canary } = await stored(alias);
      await api('PUT', alias, { version, weights, canary, description: LARGE });
    },
    expect: (other) => ({ ...other, version: 3, previous: { version: 1 } }),
  },
  {
    name: 'a space',
    path: SPACE,
    form: { at: 'spaces', opener: 'Edit', fields: { Functions: '40' } },
    elsewhere: () =>
      api('PATCH', SPACE, { events: 'authenticated', limits: { functions: 30, rate: { perSecond: 100 } } }),
    expect: (other) => ({ ...other, limits: { ...other.limits, functions: 40 } }),
  },
  {
    name: "a user's password",
    path: `/v1/users/${bob.id}`,
    form: { at: 'users', row: bob.email, opener: 'Edit', fields: { 'New password': LARGE } },
    elsewhere: () => api('PATCH', `/v1/users/${bob.id}`, { role: 'member' }),
    expect: (other) => other,
  },
];
for (const { name, path, form, elsewhere, expect } of EDITS) {
  await step(`editing ${name} keeps the change of another client`, async () => {
    const dialog = await openDialog(page, form);
    const before = await stored(path);
    await elsewhere();
    const other = await stored(path);
    assert.notDeepEqual(other, before);
    await submit(dialog);
    const after = await stored(path);
    assert.deepEqual(after, expect(other));
    return JSON.stringify(after);
  });
}
assert.ok((await login(bob.email, LARGE)).ok);
await api('PATCH', `/v1/users/${bob.id}`, { password: PASSWORD });

await step('resuming a schedule from an old list keeps the change of another client', async () => {
  await visit(page, 'schedules');
  await button(page, 'Resume').waitFor();
  await changeElsewhere(schedule, { every: '13h' });
  const other = await stored(schedule);
  await button(page, 'Resume').dblclick();
  await see(page, 'Resumed report');
  assert.deepEqual(await stored(schedule), { ...other, enabled: true });
});

await api('PUT', `${secrets}/api-key`, { value: 'second' });
await api('PUT', alias, { version: 1 });
await api('PUT', `${SPACE}/members/${bob.id}`);
const changeFunction = () => changeElsewhere(fn, { metadata: { ...metadata, at: String(Date.now()) } });
const changeSecret = () => api('PUT', `${secrets}/api-key`, { value: String(Date.now()) });
const CONFLICTS = [
  [secrets, { at: 'secrets', opener: 'Replace', fields: { Value: 'mine' } }, changeSecret, 'changed meanwhile'],
  [secrets, { opener: 'Restore' }, changeSecret, 'changed meanwhile'],
  [fn, { at: 'functions/shop/versions', opener: 'Roll back to this version' }, changeFunction, 'changed meanwhile'],
  [`${fn}/versions`, { opener: 'Publish version' }, changeFunction, 'changed meanwhile'],
  [alias, { row: 'prod', opener: 'Roll back' }, () => api('PUT', alias, { version: 2 }), 'changed meanwhile'],
  [
    `${SPACE}/members`,
    { at: 'members', opener: 'Make viewer' },
    () => api('DELETE', `${SPACE}/members/${bob.id}`),
    'no longer a member',
  ],
];
for (const [path, form, elsewhere, error] of CONFLICTS) {
  await step(`${form.opener} shows a conflict, and stores nothing`, async () => {
    const dialog = await openDialog(page, form);
    await elsewhere();
    const other = await stored(path);
    await reject(dialog, error);
    assert.deepEqual(await stored(path), other);
  });
}

const { token: adaToken } = await (await login(ada.email, PASSWORD)).json();
const keys = async () => (await api('GET', `${nodes[0].functions}/api/v1/keys`, undefined, { token: adaToken })).keys;
const REPEATS = [
  [
    `${SPACE}/schedules`,
    {
      at: 'schedules',
      opener: 'New schedule',
      fields: { Name: 'yearly', When: '0 0 1 1 *', Function: 'shop', Data: LARGE },
    },
    'already exists',
  ],
  [schedule, { row: 'report', opener: 'Edit', fields: { When: '14h' } }],
  [secrets, { at: 'secrets', opener: 'Set secret', fields: { Name: 'token', Value: LARGE } }, 'already exists'],
  [secrets, { row: 'api-key', opener: 'Restore' }, 'changed meanwhile'],
  [`${fn}/versions`, { at: 'functions/shop/versions', opener: 'Publish version' }],
  [`${fn}/aliases`, { opener: 'New alias', fields: { Name: 'beta' } }, 'already'],
  [alias, { row: 'prod', opener: 'Roll back' }, 'changed meanwhile'],
  [
    `${SPACE}/subscriptions`,
    { at: 'functions/shop/subscriptions', opener: 'New subscription', fields: { Event: 'sold' } },
    'already',
  ],
  [
    `${SPACE}/functions`,
    { at: 'functions', opener: 'New function', fields: { Name: 'hook', Image: nodes[0].functions } },
    'already',
  ],
  [
    '/v1/users',
    { at: 'users', opener: 'New user', fields: { Email: 'eve@example.com ', Password: PASSWORD } },
    'already exists',
  ],
  [`${SPACE}/members`, { at: 'members', opener: 'Add member', fields: { Email: bob.email } }, 'already a member'],
  [keys, { at: 'keys', opener: 'New key', fields: { Name: 'billing' } }, 'may have had its effect'],
];
for (const [source, form, error] of REPEATS) {
  await step(`${form.opener} has one effect after a lost response`, async () => {
    const read = typeof source === 'function' ? source : () => stored(source);
    const before = await read();
    const dialog = await openDialog(page, form);
    await loseResponse(page, /./);
    await press(dialog);
    await see(dialog, 'No response from');
    const once = await read();
    assert.notDeepEqual(once, before);
    await (error ? reject(dialog, error) : submit(dialog));
    assert.deepEqual(await read(), once);
  });
}
assert.deepEqual((await stored(`${SPACE}/schedules/yearly`)).data, large);

await step('Run now runs once after a lost response, and leaves the next run', async () => {
  const { next } = await api('GET', schedule);
  await api('POST', `${fn}/pause`);
  await settle();
  const dialog = await openDialog(page, { at: 'schedules', row: 'report', opener: 'Run now' });
  await loseResponse(page, /run$/);
  await press(dialog);
  await see(dialog, 'No response from');
  await submit(dialog);
  await reject(await openDialog(page, { row: 'report', opener: 'Run now' }), /previous run/);
  assert.equal((await api('GET', schedule)).next, next);
});

await step('delayed jobs are marked and selected, and a paused function is resumed from Queues', async () => {
  const due = await enqueue('shop', { idempotency_key: 'A-17' });
  const delayed = await enqueue('shop', { delay_seconds: 3600 });
  await visit(page, 'executions');
  await see(page.getByRole('row').filter({ hasText: delayed }), /^delayed$/);
  await reject(await openDialog(page, { opener: 'Retry all' }), /No job is selected|not been counted/);
  const dialog = await openDialog(page, {
    at: 'executions?status=delayed',
    opener: 'Cancel all',
    fields: { 'to confirm': '1' },
  });
  await see(dialog, '1 execution of space default selected');
  await submit(dialog);
  await waitForExecution(delayed, 'cancelled');
  for (const search of ['A-17 ', 'shop/A-17']) {
    await visit(page, 'overview');
    await visit(page, `executions?search=${encodeURIComponent(search)}`);
    await link(page, due).waitFor();
  }
  await link(page, due).click();
  await see(main, 'because its function is paused');
  await api('POST', `${SPACE}/functions/hook/pause`);
  await visit(page, 'queues');
  await see(page.getByRole('table', { name: 'Paused functions' }), 'hook');
  await see(page.getByRole('table', { name: 'Queues' }), 'shop');
  await submit(await openDialog(page, { row: 'shop', opener: 'Resume function' }));
  await waitForExecution(due, 'succeeded');
});

await step("a job's progress is shown, and its whole result is downloaded", async () => {
  const payload = { account: large, text: 'x'.repeat(100_000) };
  const id = await enqueue('shop', { payload });
  await waitForExecution(id, 'succeeded');
  await visit(page, `executions/${id}`);
  const download = page.waitForEvent('download');
  await button(page.locator('.card').filter({ hasText: /^\s*Result/ }), 'Download all').click();
  assert.equal(await text(await (await download).createReadStream()), JSON.stringify(payload));

  await api('POST', `${SPACE}/functions`, record('import', { PROGRESS: `{"row":${LARGE}}` }));
  await settle();
  await visit(page, `executions/${await enqueue('import')}`);
  await see(main, `"row": ${LARGE}`);
});

await step('forms explain what they cannot do', async () => {
  const limits = { 'Calls per second': '', 'Burst size': '5' };
  await reject(await openDialog(page, { at: 'spaces', opener: 'Edit', fields: limits }), 'needs “Calls per second”');
  await see(main, 'shop.example.com');
  await see(main, `personal: ${ada.email}`);
  const renamed = { Record: (json) => json.replace('"shop"', '"other"') };
  await reject(
    await openDialog(page, { at: 'functions/shop/settings', opener: 'Edit', fields: renamed }),
    'functionId cannot be changed',
  );
  const demotion = await openDialog(page, { at: 'users', row: ada.email, opener: 'Edit', fields: { Role: 'member' } });
  await reject(demotion, /last admin|only admin/);
  assert.equal((await stored(`/v1/users/${ada.id}`)).role, 'admin');

  const schedules = [{ scheduleId: 'sweep', every: '100h' }];
  await deploy('tools', { functions: { tool: { function: record('tool'), schedules } } });
  await visit(page, 'schedules');
  await see(await openDialog(page, { row: 'sweep', opener: 'Edit' }), 'next deploy of the application tools');
  await page.keyboard.press('Escape');
});

await step("a webhook's headers are hidden", async () => {
  const provider = { url: nodes[0].functions, headers: { Authorization: 'Bearer hunter2' } };
  await changeElsewhere(`${SPACE}/functions/hook`, { provider });
  await visit(page, 'functions/hook/settings');
  await see(main, /provider.headers.authorization/i);
  assert.doesNotMatch(await main.innerText(), /hunter2/);
});

await step('the audit log is filtered by user', async () => {
  await visit(page, 'audit');
  await see(main, 'admin token');
  await page.getByLabel("User's email").fill(ada.email);
  await page.keyboard.press('Enter');
  await main.getByText('admin token').first().waitFor({ state: 'detached' });
  await see(main, `Set members › ${bob.email}`);
});

await step('a member changes their password, and gets only keys within their access', async () => {
  const member = await openConsole(nodes[0].config);
  await signIn(member, 'Bob@example.com ');
  const key = { at: 'keys', opener: 'New key', fields: { Name: 'billing', Spaces: 'defualt' } };
  await reject(await openDialog(member, key), '"defualt"');
  const dialog = await openDialog(member, { ...key, fields: { Name: 'billing', Spaces: 'default' } });
  await dialog.getByLabel('read').check();
  await submit(dialog);
  await button(member, 'Copy').click();
  await see(member, 'Copied the key');
  const token = await member.locator('pre').innerText();

  const fields = { Current: 'wrong password', 'New password': 'another horse', Repeat: 'another horse' };
  await reject(await openDialog(member, { at: 'password', opener: 'Change password', fields }), 'wrong');
  await submit(await openDialog(member, { opener: 'Change password', fields: { ...fields, Current: PASSWORD } }));
  await see(member, 'Changed your password');
  assert.ok((await login(bob.email, 'another horse')).ok);
  await member.close();

  const reader = await openConsole(nodes[0].config);
  await reader.getByText('Use a token').click();
  await reader.getByLabel('Token').fill(`“${token}”`);
  await button(reader, 'Continue').click();
  await see(reader, 'invalid character');
  await reader.getByLabel('Token').fill(token);
  await button(reader, 'Continue').click();
  await see(reader, 'Traffic');
  await visit(reader, 'secrets');
  await see(reader, 'api-key');
  await eventually(async () =>
    assert.equal(await reader.getByRole('button', { name: /Set secret|Replace|Delete/ }).count(), 0),
  );
});

await finish();
