import { Badge } from '../../components/Badge.js';
import { Card } from '../../components/Card.js';
import { DeleteButton } from '../../components/DeleteButton.js';
import { DialogButton } from '../../components/DialogButton.js';
import { Empty } from '../../components/Empty.js';
import { Field } from '../../components/Field.js';
import { Page } from '../../components/Page.js';
import { Pending } from '../../components/Pending.js';
import { Table } from '../../components/Table.js';
import { Time } from '../../components/Time.js';
import { access, request, requestOrAsk } from '../../lib/api.js';
import { changedFields, saveEdit } from '../../lib/edit.js';
import { html } from '../../lib/html.js';
import { pageUrl, withQuery } from '../../lib/paths.js';
import { useResource } from '../../lib/resource.js';
import { userName } from '../../lib/user-name.js';

const ROLES = ['member', 'admin'];

/** @param {Api['User']} user */
const listSpaces = ({ spaces, viewerSpaces = [] }) => [...spaces, ...viewerSpaces.map((space) => `${space} (viewer)`)];

/** @param {Api['User']} user */
const ownAccountNote = ({ email }) => (email === access.value?.email ? 'This is your own account.' : undefined);

/** @param {Api['User']} user */
const editor = (user) => html`
  <${Field} label="Role" name="role" options=${ROLES} defaultValue=${user.role} hint=${ownAccountNote(user)} />
  <${Field} label="New password" name="password" type="password" autocomplete="new-password"
    hint="Leave it empty to keep the password. A new one ends the user's sessions and revokes their API keys." />
`;

/** @param {Route} route */
export function UsersPage({ space, query }) {
  /** @type {Resource<Api['Users']>} */
  const list = useResource(withQuery('/v1/users', { after: query.after }));

  /** @param {Fields} fields */
  async function create(fields) {
    const { email } = await request('POST', '/v1/users', fields);
    list.reload();
    return `Created ${email}.`;
  }

  /** @type {Submit} */
  async function edit({ role, password }, _stopped, opened) {
    await saveEdit(opened, { ...opened.record, role, password: password || undefined }, (merged, unchanged, stored) =>
      requestOrAsk('PATCH', opened.path, changedFields(merged, stored), unchanged),
    );
    list.reload();
    return `Saved ${opened.record.email}.`;
  }

  /** @param {Api['User']} user */
  async function remove({ id, email }) {
    await requestOrAsk('DELETE', `/v1/users/${id}`);
    list.reload();
    return `Removed ${email}.`;
  }

  /** @type {Column<Api['User']>[]} */
  const columns = [
    { title: 'User', cell: userName },
    { title: 'Signs in with', cell: (user) => (user.identity ? new URL(user.identity.issuer).host : 'password') },
    { title: 'Role', cell: (user) => html`<${Badge} state=${user.state === 'active' ? user.role : user.state} />` },
    { title: 'Member of', cell: (user) => listSpaces(user).join(', ') || '–' },
    { title: 'Created', cell: (user) => html`<${Time} at=${user.createdAtMs} />` },
    {
      title: 'Actions',
      kind: 'actions',
      cell: (user) => html`
        ${!user.identity && html`<${DialogButton} label="Edit" title="Edit ${user.email}" submit="Save" path="/v1/users/${user.id}" view=${editor} onSubmit=${edit} />`}
        <${DeleteButton} name=${user.email} target=${() => remove(user)}>
          The user's keys, and everything in the user's own space, are deleted as well. ${ownAccountNote(user)}
        <//>
      `,
    },
  ];
  const newButton = html`
    <${DialogButton} label="New user" submit="Create" tone="primary" onSubmit=${create}>
      <${Field} label="Email" name="email" required />
      <${Field} label="Password" name="password" type="password" autocomplete="new-password" hint="At least 8 characters." required />
      <${Field} label="Role" name="role" options=${ROLES} />
    <//>
  `;
  return html`
    <${Page} title="Users" about="Everyone who can sign in" actions=${newButton}>
      <${Card}>
        <${Pending} resource=${list} />
        <${Table} label="Users" columns=${columns} rows=${list.data?.users} keys=${['id']}>
          <${Empty} title="No users yet">Create one, then add it to the members of a space.<//>
        <//>
        ${list.data?.next && html`<a href=${pageUrl(space, ['users'], { after: list.data.next })}>Next page</a>`}
      <//>
    <//>
  `;
}
