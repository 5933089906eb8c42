import { Badge } from '../../components/Badge.js';
import { Card } from '../../components/Card.js';
import { Empty } from '../../components/Empty.js';
import { Field } from '../../components/Field.js';
import { Page } from '../../components/Page.js';
import { Pager } from '../../components/Pager.js';
import { Pending } from '../../components/Pending.js';
import { Period } from '../../components/Period.js';
import { Table } from '../../components/Table.js';
import { Time } from '../../components/Time.js';
import { plain } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { pageUrl, searchPeriod, spacePath, withQuery } from '../../lib/paths.js';
import { readBody, useCombined } from '../../lib/resource.js';
import { isAdmin } from '../../lib/session.js';

const PAGE_LEN = 50;

/** @type {Fields} */
const VERBS = { POST: 'Create', PUT: 'Set', PATCH: 'Change', DELETE: 'Delete' };
/** The ID of a user or a key, for which the entry has a name. */
const OPAQUE_ID = /^[0-9a-f]{32}$/;

/**
 * Who changed what in the space or, for an admin who asks for it, in the cluster.
 * @param {Route} route
 */
export function AuditPage({ space, query }) {
  const { all, email, last, fromMs, toMs, after } = query;
  const filter = { all, email, last, fromMs, toMs };
  const path = all ? '/v1/audit' : spacePath(space, 'audit');
  /** @type {Resource<Api['AuditPage']>} */
  const list = useCombined([path, filter, after], (signal) => {
    const { sinceMs: since, untilMs: until } = searchPeriod(filter);
    return readBody(withQuery(path, { email, since, until, after, limit: PAGE_LEN }), signal);
  });
  const next = list.data?.next;
  const base = all ? '/v1/' : `${spacePath(space)}/`;
  /** @type {Column<Api['AuditEntry']>[]} */
  const columns = [
    { title: 'Time', cell: (entry) => html`<${Time} at=${entry.atMs} />` },
    {
      title: 'Actor',
      cell: ({ actor, address }) => html`<div>${plain(describeActor(actor))}</div><small>${address}</small>`,
    },
    {
      title: 'Change',
      kind: 'wide',
      cell: (entry) => html`
        <div title=${plain(`${entry.method} ${entry.path}`)}>${plain(describeChange(entry, base))}</div>
        <small>${plain(describeDetails(entry))}</small>
      `,
    },
    { title: 'Outcome', cell: ({ outcome }) => html`<${Badge} state=${outcome ?? 'unknown'} />` },
    { title: 'Status', cell: ({ status }) => status ?? '–' },
  ];

  /** @param {Partial<Fields>} changed */
  const urlWith = (changed) => pageUrl(space, ['audit'], { ...filter, ...changed });
  /** @param {Fields} changed */
  const apply = (changed) => location.assign(urlWith(changed));
  /** @param {{ currentTarget: HTMLInputElement }} event */
  const applyEmail = ({ currentTarget }) => apply({ email: currentTarget.value.trim() });

  const actions = html`
    ${isAdmin() && html`<a href=${urlWith({ all: all ? '' : 'true' })}>${all ? 'Only this space' : 'Whole cluster'}</a>`}
    <button onClick=${list.reload}>Refresh</button>
  `;
  const empty =
    email || last || fromMs || toMs
      ? html`<${Empty} title="No matching entries">${next ? 'Select “Older” to keep searching.' : 'Try another user or time range.'}<//>`
      : html`<${Empty} title="No entries" command="hearth up">Each request that changes something appears here, such as a deploy:<//>`;
  return html`
    <${Page} title="Audit log" about=${all ? 'All spaces, users, keys and the cluster' : `Space: ${space}`} actions=${actions}>
      <${Card}>
        <div class="filters">
          <${Field} key=${email} label="User's email" type="search" defaultValue=${email} onChange=${applyEmail} />
          <${Period} filter=${filter} onChange=${apply} />
        </div>
        <${Pending} resource=${list} />
        <${Table} label="Audit log" columns=${columns} rows=${list.data?.entries} keys=${['id']}>${empty}<//>
        <${Pager} newest=${after && urlWith({})} older=${next && urlWith({ after: next })} />
      <//>
    <//>
  `;
}

/**
 * A request in words, such as “Delete members › bob@example.com” or “Pause functions › checkout”.
 * @param {Api['AuditEntry']} entry
 * @param {string} base the beginning of paths that is left out
 */
function describeChange({ method, path, target, name }, base) {
  const below = path.startsWith(base) ? path.slice(base.length) : path.replace(/^(\/api)?\/v1\//, '');
  const parts = below.split('/').filter((part) => part && !(target && OPAQUE_ID.test(part)));
  // A POST goes to a list, whose name is a plural, or to an action.
  const action = method === 'POST' && !below.endsWith('s') && parts.pop();
  const verb = action ? action[0].toUpperCase() + action.slice(1) : (VERBS[method] ?? method);
  const record = target ?? name;
  if (record && !parts.includes(record)) parts.push(record);
  return `${verb} ${parts.join(' › ')}`;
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
  return pairs.join(', ');
}
