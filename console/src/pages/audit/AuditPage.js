import { Badge } from '../../components/Badge.js';
import { Card } from '../../components/Card.js';
import { Empty } from '../../components/Empty.js';
import { Page } from '../../components/Page.js';
import { Pager } from '../../components/Pager.js';
import { Pending } from '../../components/Pending.js';
import { Table } from '../../components/Table.js';
import { Time } from '../../components/Time.js';
import { html } from '../../lib/html.js';
import { pageUrl, spacePath, withQuery } from '../../lib/paths.js';
import { useResource } from '../../lib/resource.js';
import { isAdmin } from '../../lib/session.js';

const PAGE_LEN = 50;

/**
 * @param {string} base the beginning of paths that is left out
 * @returns {Column<Api['AuditEntry']>[]}
 */
const columnsBelow = (base) => [
  { title: 'Time', cell: (entry) => html`<${Time} at=${entry.atMs} />` },
  { title: 'Actor', cell: (entry) => describeActor(entry.actor) },
  {
    title: 'Request',
    kind: 'wide',
    cell: ({ method, path }) => `${method} ${path.startsWith(base) ? path.slice(base.length) : path}`,
  },
  { title: 'Record', cell: (entry) => entry.target ?? entry.name ?? '–' },
  { title: 'Details', kind: 'wide', cell: describeDetails },
  { title: 'Outcome', cell: ({ outcome }) => html`<${Badge} state=${outcome ?? 'unknown'} />` },
  { title: 'Status', cell: ({ status }) => status ?? '–' },
  { title: 'Client address', cell: (entry) => entry.address },
];

/**
 * Who changed what in the space or, for an admin who asks for it, in the cluster.
 * @param {Route} route
 */
export function AuditPage({ space, query: { all, after } }) {
  const path = all ? '/v1/audit' : spacePath(space, 'audit');
  /** @type {Resource<Api['AuditPage']>} */
  const list = useResource(withQuery(path, { after, limit: PAGE_LEN }));
  const next = list.data?.next;
  const columns = columnsBelow(all ? '' : `${spacePath(space)}/`);
  const other = pageUrl(space, ['audit'], { all: all ? undefined : 'true' });
  const actions = html`
    ${isAdmin() && html`<a href=${other}>${all ? 'Only this space' : 'Whole cluster'}</a>`}
    <button onClick=${list.reload}>Refresh</button>
  `;
  return html`
    <${Page} title="Audit log" about=${all ? 'All spaces, users, keys and the cluster' : `Space: ${space}`} actions=${actions}>
      <${Card}>
        <${Pending} resource=${list} />
        <${Table} label="Audit log" columns=${columns} rows=${list.data?.entries} keys=${['id']}>
          <${Empty} title="No entries" command="hearth up">Each request that changes something appears here, such as a deploy:<//>
        <//>
        <${Pager} newest=${after && pageUrl(space, ['audit'], { all })} older=${next && pageUrl(space, ['audit'], { all, after: next })} />
      <//>
    <//>
  `;
}

/** @param {Api['AuditActor']} actor */
function describeActor({ kind, email, label, userId, keyName, keyId }) {
  const identity = email ?? userId;
  // Users can often choose their label, so it follows the identity instead of replacing it.
  const user = identity && label && label !== identity ? `${identity} "${label}"` : identity;
  const key = keyName ?? keyId;
  if (kind === 'ci') return key ? `CI (${key})` : 'CI';
  if (user) return key ? `${user} (key ${key})` : user;
  return kind === 'adminToken' ? 'admin token' : kind;
}

/** @param {Api['AuditEntry']} entry */
function describeDetails({ details }) {
  const pairs = Object.entries(details ?? {}).map(([name, value]) => `${name}: ${value}`);
  return pairs.join(', ') || '–';
}
