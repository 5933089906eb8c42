// Takes the pictures of docs/screenshots, after five minutes of traffic.

import { setTimeout as sleep } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';
import { button, finish, openConsole, see, signIn, visit } from './support/browser.js';
import { addUser, keepBusy, nodes, openShop } from './support/cluster.js';

const CHART_MS = 300_000;

await openShop();
const ada = await addUser('ada@example.com', 'admin');
keepBusy(200);
await sleep(CHART_MS);
const page = await openConsole(nodes[0].config);
await page.setViewportSize({ width: 1280, height: 860 });
await signIn(page, ada.email);
await button(page, '5 minutes').click();
for (const [name, text] of Object.entries({ cluster: 'catalog', overview: 'peak' })) {
  await visit(page, name);
  await see(page.getByRole('main'), text);
  await page.mouse.move(0, 0);
  const path = fileURLToPath(new URL(`../../docs/screenshots/${name}.png`, import.meta.url));
  await page.screenshot({ path, caret: 'initial' });
}
await finish();
