// Lists are complete: pages and downloads of logs and calls, and logs that are followed while a node restarts.

import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { button, finish, link, openConsole, see, signIn, visit } from './support/browser.js';
import { addUser, dir, invoke, nodes } from './support/cluster.js';
import { asAdmin } from './support/command.js';
import { kill, registerImporter, start, waitForImporters } from './support/control.js';
import { eventually, step } from './support/wait.js';

const [n1, n2, n3] = nodes;
await registerImporter();
const ada = await addUser('ada@example.com', 'admin');
const page = await openConsole(n1.config);
const main = page.getByRole('main');
await signIn(page, ada.email);

const rowsIn = (text) => text.match(/imported row \d+ \S+/g) ?? [];

/** Selects Older until the list ends, and returns what `read` finds on each page. */
async function readPages(items, read) {
  const pages = [];
  for (;;) {
    await items.first().waitFor();
    pages.push(await read());
    if ((await link(main, 'Older').count()) === 0) return pages;
    await visit(page, (await link(main, 'Older').getAttribute('href')).slice(2));
  }
}

async function download() {
  const [file] = await Promise.all([page.waitForEvent('download'), button(page, 'Download').click()]);
  return readFileSync(await file.path(), 'utf8');
}

await step('pages and the download have the lines of hearth logs', async () => {
  await Promise.all([
    invoke(n2, 'importer', { rows: 1000, word: 'ibex' }),
    invoke(n3, 'importer', { rows: 150, word: 'ibex-too' }),
  ]);
  const expected = await eventually(async () => {
    const rows = rowsIn((await asAdmin('logs --search ibex')).stdout);
    assert.equal(new Set(rows).size, 1150);
    return rows;
  });
  await visit(page, 'logs?search=ibex');
  const log = page.getByRole('log');
  const messages = log.locator('.message');
  const pages = await readPages(messages, async () => rowsIn((await messages.allTextContents()).join(' ')));
  assert.deepEqual(pages.toReversed().flat(), expected);
  assert.deepEqual(rowsIn(await download()), expected);
  assert.deepEqual(rowsIn((await asAdmin('logs importer --tail 10')).stdout), expected.slice(-10));
  return `${expected.length} lines on ${pages.length} pages`;
});

await step('each call is on one page, and an old failure is found by its output', async () => {
  const calls = [await invoke(n1, 'importer', { rows: 1, word: 'needle', fails: true })];
  for (let round = 0; round < 10; round++) {
    const burst = [...nodes, ...nodes].map((node) => invoke(node, 'importer', { fails: true }));
    calls.push(...(await Promise.all(burst)));
  }
  await visit(page, 'calls?status=failed');
  const links = main.getByRole('link', { name: 'View logs' });
  const pages = await readPages(links, () => links.evaluateAll((all) => all.map(({ hash }) => hash.split('=').at(-1))));
  assert.deepEqual(pages.flat().sort(), calls.map(({ headers }) => headers.get('x-hearth-invocation')).sort());
  await visit(page, 'logs?status=failed&search=needle');
  await see(page.getByRole('log'), 'imported row 0 needle');
  return `${calls.length} calls on ${pages.length} pages`;
});

/** Runs `hearth logs -f` against a node. */
function follow(node) {
  const env = { HOME: dir, HEARTH_API: node.config, HEARTH_TOKEN_FILE: `${dir}/token` };
  const child = spawn(process.env.PROGRAM, ['logs', 'importer', '-f', '--tail', '1'], { env, cwd: dir });
  process.on('exit', () => child.kill());
  const printed = { out: '', err: '' };
  child.stdout.on('data', (data) => (printed.out += data));
  child.stderr.on('data', (data) => (printed.err += data));
  return printed;
}

await step('followed logs name a killed node, and continue when it is back', async () => {
  const [viaPeer, viaKilled] = [follow(n1), follow(n2)];
  const expected = ['imported row 0 needle'];
  await eventually(() => assert.deepEqual([rowsIn(viaPeer.out), rowsIn(viaKilled.out)], [expected, expected]));
  await visit(page, 'functions/importer/logs');
  await page.getByLabel('Filter lines').fill('live-');
  const log = page.getByRole('log');

  async function writeOnEachNode(round) {
    for (const node of nodes) {
      await invoke(node, 'importer', { rows: 2, word: `live-${round}-${node.name}` });
      expected.push(...[0, 1].map((row) => `imported row ${row} live-${round}-${node.name}`));
    }
    expected.sort();
    await eventually(async () => {
      for (const { out } of [viaPeer, viaKilled]) assert.deepEqual(rowsIn(out).sort(), expected);
      const shown = rowsIn((await log.locator('.message').allTextContents()).join(' '));
      assert.deepEqual([...shown, 'imported row 0 needle'].sort(), expected);
    });
  }

  await writeOnEachNode('before');
  // A search flushes the lines to the disk, so that the restarted node has lines to repeat.
  await asAdmin('logs --search live-');
  await kill(n2);
  await see(main, `Incomplete response from ${n2.name}`);
  await eventually(() => assert.match(viaPeer.err, new RegExp(`lost the connection to node ${n2.name}`)));
  await start(n2);
  await waitForImporters();
  await writeOnEachNode('after');
  assert.match(viaPeer.out, new RegExp(` ${n2.name} .* live-after-`));
  assert.match(viaKilled.err, /reconnected/);
  await main.getByText('Incomplete response').waitFor({ state: 'detached' });
});

await finish();
