import { Badge } from '../../components/Badge.js';
import { Card } from '../../components/Card.js';
import { DeleteButton } from '../../components/DeleteButton.js';
import { DialogButton } from '../../components/DialogButton.js';
import { Empty } from '../../components/Empty.js';
import { Field } from '../../components/Field.js';
import { Page } from '../../components/Page.js';
import { Pending } from '../../components/Pending.js';
import { Table } from '../../components/Table.js';
import { request } from '../../lib/api.js';
import { html } from '../../lib/html.js';
import { spacePath, withQuery } from '../../lib/paths.js';
import { useResource } from '../../lib/resource.js';
import { isAdmin } from '../../lib/session.js';
import { userName } from '../../lib/user-name.js';

/** @param {Route} route */
export function MembersPage({ space }) {
  /** @type {Resource<Api['SpaceMembers']>} */
  const list = useResource(spacePath(space, 'members'));

  /** @param {Fields} fields */
  async function add({ email, access }) {
    const user = await findUser(email.trim());
    await request('PUT', spacePath(space, access === 'viewer' ? 'viewers' : 'members', user.id));
    list.reload();
    return `Added ${user.email}.`;
  }

  const viewers = list.data?.viewers ?? [];
  const rows = list.data && [...list.data.members, ...viewers];

  /** @type {Column<Api['SpaceMember']>[]} */
  const columns = [
    { title: 'Member', cell: userName },
    {
      title: 'Role',
      cell: (row) => html`<${Badge} state=${row.role !== 'admin' && viewers.includes(row) ? 'viewer' : row.role} />`,
    },
    {
      title: 'Actions',
      kind: 'actions',
      cell: (row) =>
        isAdmin() &&
        html`
          <${DeleteButton} label="Remove" name=${row.email} target=${spacePath(space, 'members', row.id)} onDone=${list.reload}>
            The user keeps the account, and is no longer a member of this space.
          <//>
        `,
    },
  ];
  const addButton = html`
    <${DialogButton} label="Add member" submit="Add" tone="primary" onSubmit=${add}>
      <${Field} label="Email" name="email" required />
      <${Field} label="Access" name="access" options=${['member', 'viewer']}
        hint="Members can read and change everything in the space. Viewers have read-only access and cannot call functions." />
    <//>
  `;
  return html`
    <${Page} title="Members" about="Space: ${space}" actions=${isAdmin() && addButton}>
      <${Card}>
        <${Pending} resource=${list} />
        <${Table} label="Members" columns=${columns} rows=${rows} keys=${['id']}>
          <${Empty} title="No members yet">An admin can add users to share this space with them.<//>
        <//>
      <//>
    <//>
  `;
}

/** @param {string} email */
async function findUser(email) {
  let after = '';
  do {
    /** @type {Api['Users']} */
    const { users, next } = await request('GET', withQuery('/v1/users', { limit: 1000, after }));
    const found = users.find((user) => user.email.toLowerCase() === email.toLowerCase());
    if (found) return found;
    after = next ?? '';
  } while (after);
  throw new Error(`No user has the email ${email}. Create one under “Users” first.`);
}
