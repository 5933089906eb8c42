// People sign in through oidc-provider. They start at the first node, and the provider sends them back to the second.

import assert from 'node:assert/strict';
import { connect, createServer } from 'node:net';
import { createInterface } from 'node:readline';
import { pipeline } from 'node:stream';
import { browser, finish, see } from './support/browser.js';
import { SPACE, addUser, api, nodes, record, send, settle } from './support/cluster.js';
import { asAdmin, hearth } from './support/command.js';
import * as provider from './support/provider.js';
import { WAIT_MS_MAX, eventually, step } from './support/wait.js';

const portOf = (url) => new URL(url).port;
createServer((socket) => pipeline(socket, connect(portOf(nodes[1].functions), '127.0.0.1'), socket, () => {})).listen(
  portOf(process.env.REDIRECT_URL),
  '127.0.0.1',
);

async function open(url) {
  const page = await browser.newPage();
  page.setDefaultTimeout(WAIT_MS_MAX);
  await page.goto(url);
  return page;
}

async function signIn(name, expected) {
  const page = await open(`${nodes[0].config}/console/#/keys`);
  await page.getByRole('button', { name: 'Sign in with' }).click();
  if (name) await provider.authenticate(page, name);
  await see(page, expected);
  assert.equal(new URL(page.url()).search, '');
  const session = JSON.parse(await page.evaluate(() => sessionStorage.getItem('hearth.session')));
  await page.close();
  return session;
}

const KEYS_PAGE = 'Credentials for programs';
const accessOf = (session) => api('GET', `${nodes[2].config}/v1/access`, undefined, session);
const callRoute = async (node, token) => (await send('GET', `${node.events}/orders`, undefined, { token })).status;
const post = (path, body) => send('POST', `${nodes[2].functions}/api/v1/oidc/${path}`, body);

await provider.start();
Object.assign(provider.groups, { ada: ['CN=Dev,DC=corp'], grace: ['ops'] });
await addUser('ada@example.com', 'admin');
await asAdmin('space set --space shop --member-groups a,b --member-groups CN=Dev,DC=corp --viewer-groups support');
await api('POST', `${SPACE}/functions`, { ...record('orders'), eventFormat: 'raw' });
await asAdmin(
  `subscription create http orders --method GET --path /orders --jwt-issuer ${process.env.ISSUER} --jwt-audience shop --jwt-scope orders`,
);
await settle();
let ada, token;

await step(
  'the console signs in through one node and back through another; an equal email takes over nothing',
  async () => {
    ada = await signIn('ada', KEYS_PAGE);
    await eventually(async () => assert.ok((await accessOf(ada)).spaces.includes('shop')));
    assert.equal((await accessOf(ada)).admin, false);
  },
);

await step('hearth login', async () => {
  const login = hearth('login');
  const url = await new Promise((resolve) =>
    createInterface(login.child.stderr).on('line', (line) => line.startsWith('http') && resolve(line)),
  );
  const page = await open(url);
  await provider.authenticate(page, 'grace');
  await see(page, 'Return to the terminal');
  const { stdout } = await login;
  assert.match((await hearth('admin users')).stdout, /grace@example.com \(OIDC grace\)\s+admin/);
  assert.match((await hearth('key create k --scope read')).stderr, /the key expires at/);
  return stdout.trim();
});

await step('a code goes to no other site, and needs the verifier of its start', async () => {
  const start = (returnTo) => post('start', { codeChallenge: 'c'.repeat(43), returnTo });
  for (const returnTo of [
    'https://other.example/console/',
    'http://127.0.0.1@other.example/callback',
    `${nodes[2].events}/callback`,
  ]) {
    assert.equal((await start(returnTo)).status, 400, returnTo);
  }
  const { state } = await (await start('http://127.0.0.1:9/callback')).json();
  for (const codeVerifier of ['', 'v'.repeat(43)]) {
    assert.match(await (await post('token', { code: 'a', state, codeVerifier })).text(), /another client/);
  }
  assert.equal((await fetch(`${process.env.REDIRECT_URL}?code=a&state=${state.slice(4)}`)).status, 401);
});

await step('removing a group from a space revokes its keys and streams on another node', async () => {
  const body = { name: 'laptop', scopes: ['read'] };
  const { key } = await api('POST', `${nodes[0].functions}/api/v1/keys`, body, ada);
  const read = (path) => send('GET', `${nodes[2].config}/v1/spaces/shop/${path}`, undefined, { token: key });
  await api('POST', '/v1/spaces/shop/functions', record('orders'));
  await settle();
  const logs = await read('functions/orders/logs?follow=true');
  assert.equal(logs.status, 200);
  await asAdmin('space set --space shop --member-groups a,b');
  await Promise.allSettled([logs.text()]);
  assert.equal((await read('functions')).status, 403);
});

await step('a new trust rule stores its triggers and workflow, and its issuer is probed', async () => {
  const add = (name, rest) => asAdmin(`trust add ${name} --space shop --subject job --issuer ${rest}`);
  await add('default', process.env.ISSUER);
  const { stderr } = await add('typo', `${process.env.ISSUER}/ --triggers push,workflow_run --workflow ci.yml`);
  assert.match(stderr, /cannot be fetched/);
  const { stdout } = await asAdmin('trust list --space shop');
  assert.match(stdout, /triggers=push,workflow_dispatch,web,schedule,release\n/);
  assert.match(stdout, /workflow=ci.yml triggers=push,workflow_run\n/);
  const { findings } = await api('GET', '/v1/cluster/findings');
  const subjects = findings.filter(({ check }) => check === 'trust_rules').map(({ subject }) => subject);
  assert.deepEqual(subjects, ['trust-rule/typo/issuer']);
});

await step('a rotated key works at once, for a route and for a sign-in', async () => {
  await eventually(async () => assert.equal(await callRoute(nodes[0], await provider.accessToken()), 200));
  provider.rotate();
  token = await provider.accessToken();
  assert.equal(await callRoute(nodes[0], token), 200);
  provider.groups.ada = ['support'];
  await signIn('ada', KEYS_PAGE);
});

await step('a removed group ends the access of earlier sessions at the next sign-in', async () => {
  await eventually(async () => assert.deepEqual((await accessOf(ada)).viewerSpaces, ['shop']));
  provider.groups.ada = [];
  await signIn('ada', 'is in no group that has access');
  await eventually(() => assert.rejects(accessOf(ada), /401/));
});

await step(
  'with the provider down, sessions and routes work on every node, and a sign-in says why it fails',
  async () => {
    provider.stop();
    await hearth('admin users');
    for (const node of nodes) assert.equal(await callRoute(node, token), 200);
    const body = { codeChallenge: 'c'.repeat(43), returnTo: 'http://127.0.0.1:9/callback' };
    await eventually(async () =>
      assert.equal((await send('POST', `${nodes[0].functions}/api/v1/oidc/start`, body)).status, 503),
    );
    await signIn(undefined, 'identity provider is unavailable');
    await assert.rejects(hearth('login'), /identity provider is unavailable/);
  },
);

await finish();
