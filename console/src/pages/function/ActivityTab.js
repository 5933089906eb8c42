import { Card } from '../../components/Card.js';
import { ErrorText } from '../../components/ErrorText.js';
import { Table } from '../../components/Table.js';
import { Time } from '../../components/Time.js';
import { Traffic } from '../../components/Traffic.js';
import { releaseMarks } from '../../lib/applications.js';
import { formatRate } from '../../lib/format.js';
import { workerCopies } from '../../lib/functions.js';
import { html } from '../../lib/html.js';
import { pageUrl } from '../../lib/paths.js';
import { usageColumns, useLimits } from '../functions/usage.js';

/** @type {Column<Api['Placement'] & { node: string }>[]} */
const PLACEMENT_COLUMNS = [
  { title: 'Warm', kind: 'number', cell: (row) => row.warm },
  { title: 'Frozen', kind: 'number', cell: (row) => row.frozen - (row.sleeping ?? 0) },
  { title: 'Sleeping', kind: 'number', cell: (row) => row.sleeping ?? 0 },
  { title: 'Unhealthy', kind: 'number', cell: (row) => row.unhealthy ?? 0 },
  { title: 'Free slots', kind: 'number', cell: (row) => row.freeSlots },
  { title: 'Calls/s', kind: 'number', cell: (row) => formatRate(row.runsPerSecond) },
];

/** @param {import('./FunctionPage.js').TabProps} props */
export function ActivityTab({ space, id, record, live, application }) {
  const limitsOf = useLimits(space, application && [application], [record]);
  /** @type {typeof PLACEMENT_COLUMNS} */
  const placementColumns = [
    { title: 'Node', cell: (row) => row.node },
    ...usageColumns((row) => ({ ...row, limits: limitsOf(id) })),
    ...PLACEMENT_COLUMNS,
  ];
  const placements = Object.entries(live.activity?.functions[0]?.nodes ?? {}).map(([node, placement]) => ({
    node,
    ...placement,
  }));
  /** @type {Column<Api['CallFailure']>[]} */
  const failureColumns = [
    { title: 'Time', cell: (row) => html`<${Time} at=${row.atMs} />` },
    { title: 'Cause', kind: 'wide', cell: (row) => html`<${ErrorText} text=${row.message} />` },
    { title: 'Code', cell: (row) => row.code },
    { title: 'Version', cell: (row) => row.version ?? 'current' },
    { title: 'Node', cell: (row) => row.node },
    {
      title: 'Logs',
      kind: 'actions',
      cell: ({ invocation }) =>
        html`<a href=${pageUrl(space, ['functions', id, 'logs'], { invocation })}>View logs</a>`,
    },
  ];
  const advice =
    workerCopies(record) === undefined
      ? html`<span data-changes="yes"><a href=${pageUrl(space, ['functions', id, 'call'])}>Call the function</a> to try it.</span>`
      : 'If the worker keeps exiting, check its logs.';
  return html`
    <${Traffic} live=${live} releases=${releaseMarks(application && [application])} />
    <${Card} title="Instances">
      <${Table} label="Instances" columns=${placementColumns} rows=${live.activity && placements} keys=${['node']}>
        <p class="muted">No instances are running. ${advice}</p>
      <//>
    <//>
    <${Card} title="Recent failures" actions=${html`<a href=${pageUrl(space, ['calls'], { function: id })}>View all calls</a>`}>
      <${Table} label="Recent failures" columns=${failureColumns} rows=${live.history?.failures} keys=${['invocation', 'atMs']} step=${5}>
        <p class="muted">No calls have failed recently.</p>
      <//>
    <//>
  `;
}
