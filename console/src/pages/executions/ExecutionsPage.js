import { Badge } from '../../components/Badge.js';
import { Card } from '../../components/Card.js';
import { Empty } from '../../components/Empty.js';
import { Filter } from '../../components/Filter.js';
import { FunctionLink } from '../../components/FunctionLink.js';
import { Page } from '../../components/Page.js';
import { Pager } from '../../components/Pager.js';
import { Pending } from '../../components/Pending.js';
import { Table } from '../../components/Table.js';
import { Time } from '../../components/Time.js';
import { executionState, lastError, statusQuery } from '../../lib/executions.js';
import { html } from '../../lib/html.js';
import { pageUrl, spacePath, withQuery } from '../../lib/paths.js';
import { useResource } from '../../lib/resource.js';
import { BulkActions } from './BulkActions.js';
import { ExecutionLink } from './ExecutionLink.js';

const PAGE_LEN = 50;

const STATUSES = ['accepted', 'queued', 'delayed', 'running', 'succeeded', 'failed', 'cancelled', 'expired'];

/** @type {Column<Api['Execution']>[]} */
const COLUMNS = [
  { title: 'Execution', kind: 'wide', cell: (row) => html`<${ExecutionLink} space=${row.space} id=${row.id} />` },
  { title: 'Name', cell: ({ id, workflow }) => (workflow && workflow.name !== id ? workflow.name : '–') },
  { title: 'Group', cell: (row) => row.group ?? '–' },
  { title: 'Function', cell: (row) => html`<${FunctionLink} ...${row} />` },
  {
    title: 'Status',
    cell: (row) => {
      const mark = row.workflow ? 'workflow' : row.retriedAs && 'retried';
      const state = executionState(row);
      const due = state === 'delayed' && html`<small>until <${Time} at=${row.notBeforeMs} /></small>`;
      return html`<span><${Badge} state=${state} /> ${mark && html`<${Badge} state=${mark} />`} ${due}</span>`;
    },
  },
  { title: 'Error', cell: (row) => lastError(row)?.code ?? '–' },
  { title: 'Attempts', kind: 'number', cell: (row) => (row.workflow ? '–' : row.attemptsMade) },
  { title: 'Accepted', kind: 'number', cell: (row) => html`<${Time} at=${row.acceptedAtMs} />` },
];

/** @param {Route} route */
export function ExecutionsPage({ space, query }) {
  const { after } = query;
  const filter = { function: query.function, status: query.status, search: query.search?.trim() };
  const wanted = { ...filter, ...statusQuery(filter.status), after, limit: PAGE_LEN };
  /** @type {Resource<Api['Executions']>} */
  const list = useResource(withQuery(spacePath(space, 'executions'), wanted));
  const next = list.data?.next;
  // A request searches a limited number of records, so an empty page may not be the last.
  const empty = next
    ? html`<${Empty} title="No matches on this page">Select “Older” to keep searching.<//>`
    : filter.function || filter.status || filter.search || after
      ? html`<${Empty} title="No matching executions">Finished executions are kept for a limited time.<//>`
      : html`
          <${Empty} title="No executions yet" command="hearth invoke hello --async">
            An asynchronous invocation or a workflow appears here, with its status and result:
          <//>
        `;
  const actions = html`
    ${!filter.search && html`<${BulkActions} space=${space} filter=${filter} onChanged=${list.reload} />`}
    <button onClick=${list.reload}>Refresh</button>
  `;
  return html`
    <${Page} title="Executions" about="Space: ${space}" actions=${actions}>
      <${Card}>
        <${Filter} space=${space} page="executions" filter=${filter} statuses=${STATUSES} searchLabel="Key, name or ID" />
        <${Pending} resource=${list} />
        <${Table} label="Executions" columns=${COLUMNS} rows=${list.data?.executions} keys=${['id']}>${empty}<//>
        <${Pager} newest=${after && pageUrl(space, ['executions'], filter)}
          older=${next && pageUrl(space, ['executions'], { ...filter, after: next })} />
      <//>
    <//>
  `;
}
