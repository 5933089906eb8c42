import { Badge } from '../../components/Badge.js';
import { Card } from '../../components/Card.js';
import { DialogButton } from '../../components/DialogButton.js';
import { Empty } from '../../components/Empty.js';
import { Field } from '../../components/Field.js';
import { Page } from '../../components/Page.js';
import { Pending } from '../../components/Pending.js';
import { Table } from '../../components/Table.js';
import { access, request } from '../../lib/api.js';
import { html } from '../../lib/html.js';
import { pageUrl, spacePath } from '../../lib/paths.js';
import { readBody, useCombined, useResource } from '../../lib/resource.js';
import { isAdmin } from '../../lib/session.js';
import { useEffect } from '../../vendor/hooks.js';
import { SpaceSettings } from './SpaceSettings.js';

/** @param {Route} route */
export function SpacesPage({ space }) {
  /** @type {Resource<Api['CallerAccess']>} */
  const caller = useResource('/v1/access');
  // The navigation learns of new spaces, too.
  useEffect(() => caller.data && access.set(caller.data), [caller.data]);

  /** @param {Fields} fields */
  async function open({ name }) {
    // The node checks the name.
    await request('GET', spacePath(name));
    location.assign(pageUrl(name, ['functions']));
    return `Add a function or a member to keep the space ${name}.`;
  }

  const path = isAdmin() ? '/v1/users?limit=1000' : '';
  /** @type {Resource<Api['Users'] | undefined>} */
  const { data: owners } = useCombined([path], async (signal) => (path ? readBody(path, signal) : undefined));

  /** @param {string} name */
  function describeOwner(name) {
    if (!/^u-[0-9a-f]{32}$/.test(name)) return 'shared';
    const owner = owners?.users.find(({ id }) => name === `u-${id}`);
    return owner ? `personal: ${owner.email}` : 'personal';
  }

  /** @type {Column<{ name: string }>[]} */
  const columns = [
    {
      title: 'Space',
      cell: ({ name }) =>
        html`<a href=${pageUrl(name, ['spaces'])}>${name}</a> ${name === space && html`<${Badge} state="current" />`}`,
    },
    { title: 'Kind', cell: ({ name }) => describeOwner(name) },
    {
      title: 'Functions',
      kind: 'actions',
      cell: ({ name }) => html`<a href=${pageUrl(name, ['functions'])}>View functions</a>`,
    },
  ];
  const newButton = html`
    <${DialogButton} label="New space" submit="Open" tone="primary" onSubmit=${open}>
      <${Field} label="Name" name="name" hint="A space exists as soon as it has a function, a member or another record." required />
    <//>
  `;
  return html`
    <${Page} title="Spaces" about="Each space has its own functions, events, secrets and members" actions=${isAdmin() && newButton}>
      <${Card}>
        <${Pending} resource=${caller} />
        <${Table} label="Spaces" columns=${columns} rows=${caller.data?.spaces.map((name) => ({ name }))} keys=${['name']} step=${15}>
          <${Empty} title="No spaces yet">Create a <a href=${pageUrl(space, ['functions'])}>function</a>, and its space appears here.<//>
        <//>
      <//>
      <${SpaceSettings} space=${space} />
    <//>
  `;
}
