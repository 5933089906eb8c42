import { FunctionBadges } from '../../components/Badge.js';
import { Card } from '../../components/Card.js';
import { Empty } from '../../components/Empty.js';
import { FunctionLink } from '../../components/FunctionLink.js';
import { Page } from '../../components/Page.js';
import { Table } from '../../components/Table.js';
import { Time } from '../../components/Time.js';
import { formatCount, formatDuration } from '../../lib/format.js';
import { functionState } from '../../lib/functions.js';
import { html } from '../../lib/html.js';
import { useLive } from '../../lib/live.js';
import { pageUrl, widestPath } from '../../lib/paths.js';
import { isAdmin } from '../../lib/session.js';
import { GroupedEvents } from './GroupedEvents.js';

/** @param {Route} route */
export function QueuesPage({ space, query }) {
  const live = useLive(widestPath(space));
  const { functions, atMs = 0 } = live.activity ?? {};
  const rows = functions
    ?.flatMap((entry) => (entry.queue ? [{ ...entry, ...entry.queue }] : []))
    .sort((left, right) => left.oldestAtMs - right.oldestAtMs);
  /** @type {Column<Api['FunctionActivity'] & Api['QueueDepth']>[]} */
  const columns = [
    { title: 'Function', cell: (row) => html`<${FunctionLink} ...${row} withSpace=${isAdmin()} />` },
    {
      title: 'State',
      cell: (row) =>
        html`<${FunctionBadges} state=${row.failing ? 'failing' : functionState(row)} isPaused=${row.paused} />`,
    },
    { title: 'Waiting', kind: 'number', cell: (row) => formatCount(row.waiting) },
    { title: 'Of these, in groups', kind: 'number', cell: (row) => formatCount(row.inGroups ?? 0) },
    { title: 'Running', kind: 'number', cell: (row) => formatCount(row.running) },
    { title: 'Oldest entry', kind: 'number', cell: (row) => html`<${Time} at=${row.oldestAtMs} />` },
    { title: 'Age', kind: 'number', cell: (row) => formatDuration(atMs - row.oldestAtMs) },
  ];
  return html`
    <${Page} title="Queues" about="Waiting and running events and jobs on all nodes" live=${live}>
      <${Card}>
        <${Table} label="Queues" columns=${columns} rows=${rows} keys=${['space', 'functionId']}>
          <${Empty} title="All queues are empty">
            <a href=${pageUrl(space, ['events'])}>Publish an event</a> to queue a delivery for each subscriber.
          <//>
        <//>
      <//>
      <${GroupedEvents} space=${space} after=${query.after} />
    <//>
  `;
}
