import { FunctionBadges } from '../../components/Badge.js';
import { Card } from '../../components/Card.js';
import { Empty } from '../../components/Empty.js';
import { FunctionLink } from '../../components/FunctionLink.js';
import { Table } from '../../components/Table.js';
import { formatDuration, formatRate } from '../../lib/format.js';
import { errorShare, functionState } from '../../lib/functions.js';
import { functionsOf } from '../../lib/health.js';
import { html } from '../../lib/html.js';
import { pageUrl } from '../../lib/paths.js';
import { instancesByNode } from '../functions/FunctionTable.js';
import { usageColumns, useLimits } from '../functions/usage.js';

/** @typedef {ReturnType<typeof functionsOf>[number] & { state: string, paused: boolean }} Row */

/**
 * @param {ReturnType<typeof useLimits>} limitsOf
 * @returns {Column<Row>[]}
 */
const columns = (limitsOf) => [
  {
    title: 'Function',
    cell: (row) => html`<${FunctionLink} ...${row} />${row.copies !== undefined && html` <small>worker</small>`}`,
  },
  { title: 'State', cell: (row) => html`<${FunctionBadges} state=${row.state} isPaused=${row.paused} />` },
  { title: 'Version', cell: (row) => row.version },
  { title: 'Instances', cell: instancesByNode },
  ...usageColumns((row) => ({ ...row.activity, limits: limitsOf(row.functionId) })),
  { title: 'Calls/s', kind: 'number', cell: (row) => ofCalls(row, (rates) => formatRate(rates.callsPerSecond)) },
  {
    title: 'Errors',
    kind: 'number',
    cell: (row) => ofCalls(row, (rates) => `${Math.round(errorShare(rates) * 100)}%`),
  },
  { title: 'p99', kind: 'number', cell: (row) => ofCalls(row, (rates) => formatDuration(rates.p99Ms)) },
  {
    title: 'Calls and logs',
    kind: 'actions',
    cell: ({ space, functionId, copies }) => html`
      ${copies === undefined && html`<a href=${pageUrl(space, ['calls'], { function: functionId })}>View calls</a>`}
      <a href=${pageUrl(space, ['logs'], { function: functionId })}>View logs</a>
    `,
  },
];

/** @param {{ application: Application, activity?: Api['Activity'] }} props */
export function ApplicationFunctions({ application, activity }) {
  const limitsOf = useLimits(application.space, [application]);
  const rows = functionsOf(application, activity).map((row) => ({
    ...row,
    state: activity ? functionState(row.activity, row.copies) : 'unknown',
    paused: row.activity?.paused ?? application.pausedIds.includes(row.functionId),
  }));
  return html`
    <${Card} title="Functions">
      <${Table} label="Functions" columns=${columns(limitsOf)} rows=${rows} keys=${['functionId']}>
        <${Empty} title="No functions are deployed" command="hearth up">They appear once a release has passed its checks.<//>
      <//>
    <//>
  `;
}

/**
 * @param {Row} row
 * @param {(rates: Api['CallRates']) => string} format
 */
const ofCalls = ({ activity, copies }, format) => (activity && copies === undefined ? format(activity.rates) : '–');
