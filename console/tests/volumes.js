// A real volume on the page Volumes, from its first use until it has no function. $IMAGE has a shell.

import { finish, openConsole, see, signIn, visit } from './support/browser.js';
import { SPACE, addUser, api, dir, nodes } from './support/cluster.js';
import { asAdmin } from './support/command.js';
import { step } from './support/wait.js';

const ada = await addUser('ada@example.com', 'admin');
const page = await openConsole(nodes[0].config);
const main = page.getByRole('main');
const row = page.getByRole('row', { name: /^data / });
await signIn(page, ada.email);
await visit(page, 'volumes');

await step('a new volume appears with its function, its node and its use', async () => {
  await see(main, 'No volumes');
  const script = 'trap exit TERM; dd if=/dev/zero of=/data/large bs=1M; sleep 9999 & wait';
  await api('POST', `${SPACE}/functions`, {
    functionId: 'db',
    type: 'container',
    worker: true,
    provider: { image: process.env.IMAGE, command: ['sh', '-c', script] },
    volumes: { data: { path: '/data', sizeMb: 32 } },
  });
  for (const text of [/^db$/, nodes[0].name, /^mounted$/, /\d MiB of 32 MiB/, /^none$/]) await see(row, text);
  await see(main, /volume default\/data .*full/);
});

await step('a backup shows its age', async () => {
  await asAdmin(`cluster backup schedule ${dir}/backups`);
  await asAdmin('volume backup data');
  await see(row, / ago$/);
});

await step('the volume outlives its function, until it is deleted', async () => {
  await asAdmin('function delete db --yes');
  await see(row, /^idle$/);
  await asAdmin('volume delete data --yes');
  await see(main, 'No volumes');
});

await finish();
