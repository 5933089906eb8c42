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

const ACCESS =
  'Members can read and change everything in the space. Viewers have read-only access and cannot call functions.';

/** @param {Route} route */
export function MembersPage({ space }) {
  /** @type {Resource<Api['SpaceMembers']>} */
  const list = useResource(spacePath(space, 'members'));

  /**
   * The request both adds a user and changes their access, so it is sent only if their access is as the form assumed.
   * @param {Api['User']} user
   * @param {string | undefined} expected
   * @param {string} access
   */
  async function grant(user, expected, access) {
    const current = user.spaces.includes(space) ? 'member' : user.viewerSpaces?.includes(space) ? 'viewer' : undefined;
    if (current !== expected) {
      const state = current ? `already a ${current}` : 'no longer a member';
      throw new Error(`${user.email} is ${state} of ${space}. Nothing was changed.`);
    }
    await request('PUT', spacePath(space, `${access}s`, user.id));
    list.reload();
    return `${user.email} is now a ${access} of ${space}.`;
  }

  /** @param {Fields} fields */
  const add = async ({ email, access }) => grant(await findUser(email), undefined, access);

  /** @param {Api['SpaceMember']} row */
  function accessButton(row) {
    const [from, to] = viewers.includes(row) ? ['viewer', 'member'] : ['member', 'viewer'];
    const change = async () => grant(await request('GET', `/v1/users/${row.id}`), from, to);
    return html`<${DialogButton} key=${to} label="Make ${to}" title="Make ${row.email} a ${to}" onSubmit=${change}><p>${ACCESS}</p><//>`;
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
          ${accessButton(row)}
          <${DeleteButton} label="Remove" name=${row.email} target=${spacePath(space, 'members', row.id)} onDone=${list.reload}>
            The user keeps the account, and is no longer a member of this space.
          <//>
        `,
    },
  ];
  const addButton = html`
    <${DialogButton} label="Add member" submit="Add" tone="primary" onSubmit=${add}>
      <${Field} label="Email" name="email" required />
      <${Field} label="Access" name="access" options=${['member', 'viewer']} hint=${ACCESS} />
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
