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
import { request } from '../../lib/api.js';
import { html } from '../../lib/html.js';
import { pageUrl, withQuery } from '../../lib/paths.js';
import { useResource } from '../../lib/resource.js';
import { userName } from '../../lib/user-name.js';

const ROLES = ['member', 'admin'];
const LAST_ADMIN = 'This page lists no other admin. Without one, managing the cluster needs the admin token.';

/** @param {Api['User']} user */
const listSpaces = ({ spaces, viewerSpaces = [] }) => [...spaces, ...viewerSpaces.map((space) => `${space} (viewer)`)];

/** @param {Route} route */
export function UsersPage({ space, query }) {
  /** @type {Resource<Api['Users']>} */
  const list = useResource(withQuery('/v1/users', { after: query.after }));

  /** @param {Api['User']} user */
  const mayBeLastAdmin = (user) =>
    user.role === 'admin' &&
    !list.data?.users.some(({ id, role, state }) => id !== user.id && role === 'admin' && state === 'active');

  /** @param {Api['User']} [user] the one to change */
  const saver = (user) => async (/** @type {Fields} */ fields) => {
    const body = { ...fields, password: fields.password || undefined };
    const { email } = await (user
      ? request('PATCH', `/v1/users/${user.id}?confirm=${mayBeLastAdmin(user)}`, body)
      : request('POST', '/v1/users', body));
    list.reload();
    return `Saved ${email}.`;
  };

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
        ${
          !user.identity &&
          html`<${DialogButton} label="Edit" title="Edit ${user.email}" submit="Save" onSubmit=${saver(user)}>
          <${Field} label="Role" name="role" options=${ROLES} defaultValue=${user.role} hint=${mayBeLastAdmin(user) ? LAST_ADMIN : undefined} />
          <${Field} label="New password" name="password" type="password" autocomplete="new-password" hint="Leave it empty to keep the password." />
        <//>`
        }
        <${DeleteButton} name=${user.email} target="/v1/users/${user.id}?confirm=true" onDone=${list.reload}>
          The user's keys, and everything in the user's own space, are deleted as well. ${mayBeLastAdmin(user) && LAST_ADMIN}
        <//>
      `,
    },
  ];
  const newButton = html`
    <${DialogButton} label="New user" submit="Create" tone="primary" onSubmit=${saver()}>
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
