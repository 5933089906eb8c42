// Takes the pictures of docs/screenshots, after five minutes of traffic.

import { fileURLToPath } from 'node:url';
import { button, finish, openConsole, see, signIn, visit } from './support/browser.js';
import { addUser, api, dir, nodes } from './support/cluster.js';
import { runIncident } from './support/incident.js';

const CHART_MS = 280_000;
const PICTURES = [
  { name: 'overview', path: 'overview', texts: ['TypeError', 'shop 3 (failed)'] },
  {
    name: 'application',
    path: 'applications/shop',
    texts: ['TypeError', 'shop 3 (failed)', 'peak', 'mailer'],
    fullPage: true,
  },
  { name: 'cluster', path: 'cluster', texts: ['mailer'] },
  { name: 'function', path: 'functions/pay', texts: ['Part of the application shop', 'peak'] },
  { name: 'domains', path: 'domains', texts: ['shop.example.com', 'pay.example.com'] },
  { name: 'backups', path: 'backups', texts: ['keeping 7', /by node \S+/] },
];

const ada = await addUser('ada@example.com', 'admin');
await runIncident(CHART_MS);
await api('PUT', '/v1/cluster/backups/password', await api('POST', '/v1/cluster/backups/password'));
await api('PUT', '/v1/cluster/backups/schedule', { destination: `${dir}/backups`, keep: 7 });
await api('POST', '/v1/cluster/backups');
const page = await openConsole(nodes[0].config);
await page.setViewportSize({ width: 1280, height: 930 });
await signIn(page, ada.email);
await button(page, '5 minutes').click();
// Nodes measure usage only while someone is watching, and CPU usage takes two measurements.
await page.waitForTimeout(12_000);
for (const { name, path, texts, fullPage } of PICTURES) {
  await visit(page, path);
  for (const text of texts) await see(page.getByRole('main'), text);
  await page.locator('[aria-busy=true]').first().waitFor({ state: 'detached' });
  await page.mouse.move(0, 0);
  const file = fileURLToPath(new URL(`../../docs/screenshots/${name}.png`, import.meta.url));
  await page.screenshot({ path: file, fullPage, caret: 'initial' });
}
await finish();
