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
import { pageUrl, spacePath, widestPath } from '../../lib/paths.js';
import { useResource } from '../../lib/resource.js';
import { isAdmin } from '../../lib/session.js';
import { PauseButton } from '../function/PauseButton.js';
import { GroupedEvents } from './GroupedEvents.js';

const FUNCTIONS_INTERVAL_MS = 15_000;

/** @param {Route} route */
export function QueuesPage({ space, query }) {
  const live = useLive(widestPath(space));
  const { functions, atMs = 0 } = live.activity ?? {};
  const rows = functions
    ?.flatMap((entry) => (entry.queue ? [{ ...entry, ...entry.queue }] : []))
    .sort((left, right) => left.oldestAtMs - right.oldestAtMs);
  /** @type {Resource<Api['Functions']>} */
  const list = useResource(spacePath(space, 'functions'), FUNCTIONS_INTERVAL_MS);
  const pausedWithoutQueue = list.data?.functions.filter(
    ({ functionId, pausedAtMs }) =>
      pausedAtMs && !rows?.some((row) => row.space === space && row.functionId === functionId),
  );

  /** @type {(space: string, id: string, isPaused: boolean) => Children} */
  const pauseButton = (space, id, isPaused) =>
    html`<${PauseButton} id=${id} path=${spacePath(space, 'functions', id)} isPaused=${isPaused} reload=${list.reload} />`;

  /** @type {Column<Api['Function']>[]} */
  const pausedColumns = [
    { title: 'Function', cell: (row) => html`<${FunctionLink} space=${space} functionId=${row.functionId} />` },
    { title: 'Paused since', cell: (row) => html`<${Time} at=${row.pausedAtMs} />` },
    { title: 'Actions', kind: 'actions', cell: (row) => pauseButton(space, row.functionId ?? '', true) },
  ];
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
    { title: 'Actions', kind: 'actions', cell: (row) => pauseButton(row.space, row.functionId, Boolean(row.paused)) },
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
      ${
        pausedWithoutQueue?.[0] &&
        html`
        <${Card} title="Paused functions of space ${space} with empty queues">
          <${Table} label="Paused functions" columns=${pausedColumns} rows=${pausedWithoutQueue} keys=${['functionId']} />
        <//>
      `
      }
      <${GroupedEvents} space=${space} after=${query.after} />
    <//>
  `;
}
