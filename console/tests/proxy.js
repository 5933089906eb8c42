// The console behind a reverse proxy that routes as docs/operate/console.md says. The nodes list its origin in `auth.origins`.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer, request } from 'node:http';
import { pipeline } from 'node:stream';
import { button, finish, link, openConsole, see, signIn, submitDialog, visit } from './support/browser.js';
import { SPACE, addUser, api, invoke, nodes, record, settle } from './support/cluster.js';
import { step } from './support/wait.js';

const [node] = nodes;
const proxy = createServer((incoming, outgoing) => {
  const { method, url, headers } = incoming;
  const upstream = /^\/(invoke|api\/v1\/)/.test(url) ? node.functions : node.config;
  const forwarded = request(new URL(url, upstream), { method, headers }, (response) => {
    outgoing.writeHead(response.statusCode, response.headers).flushHeaders();
    pipeline(response, outgoing, () => forwarded.destroy());
  });
  pipeline(incoming, forwarded, (error) => error && outgoing.destroy());
}).listen(process.env.PROXY_PORT, '127.0.0.1');
await once(proxy, 'listening');

await api('POST', `${SPACE}/functions`, record('catalog', { DELAY_MS: '200' }));
await api('POST', `${SPACE}/subscriptions`, { event: 'order.placed', functionId: 'catalog' });
const ada = await addUser('ada@example.com', 'admin');
await settle();
const page = await openConsole(`http://127.0.0.1:${process.env.PROXY_PORT}`);
const main = page.getByRole('main');
const ports = new Set();
page.on('request', (sent) => ports.add(new URL(sent.url()).port));

await step('signing in, a call, a change and followed logs use only the proxy', async () => {
  await signIn(page, ada.email);
  await see(main, /^connected$/);
  await visit(page, 'functions/catalog/call');
  await button(page, 'Call function').click();
  await see(main, 'Status 200');
  await visit(page, 'secrets');
  await submitDialog(page, 'Set secret', { Name: 'api-key', Value: 'hunter2' });
  await see(page.getByRole('table'), 'api-key');
  await visit(page, 'functions/catalog/logs');
  await see(page.getByRole('log'), 'received {}');
  await invoke(node, 'catalog', 'while following');
  await see(page.getByRole('log'), 'while following');
  assert.deepEqual([...ports], [process.env.PROXY_PORT]);
});

await step('an event is published through the events port', async () => {
  await visit(page, 'events');
  await page.getByLabel('Type').fill('order.placed');
  await button(page, 'Publish').click();
  await link(page, 'Follow this event').click();
  await see(main, /^Delivered$/);
  assert.deepEqual([...ports], [process.env.PROXY_PORT, new URL(node.events).port]);
});

await finish();
