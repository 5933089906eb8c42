import { FunctionBadges } from '../../components/Badge.js';
import { FunctionLink } from '../../components/FunctionLink.js';
import { Table } from '../../components/Table.js';
import { formatCount, formatDuration, formatRate } from '../../lib/format.js';
import { describeInstances, functionState } from '../../lib/functions.js';
import { html } from '../../lib/html.js';

/** @typedef {{ space: string, functionId: string, activity?: Api['FunctionActivity'], copies?: number, paused?: boolean }} Row */

/** @param {{ rows?: Row[], withSpace?: boolean, usage?: Column<Row>[], children: Children }} props */
export function FunctionTable({ rows, withSpace, usage = [], children }) {
  /** @type {Column<Row>[]} */
  const columns = [
    { title: 'Function', cell: (row) => html`<${FunctionLink} ...${row} withSpace=${withSpace} />` },
    {
      title: 'State',
      cell: (row) =>
        html`<${FunctionBadges} state=${functionState(row.activity, row.copies)} isPaused=${row.paused} />`,
    },
    { title: 'Instances', cell: instancesByNode },
    ...usage,
    { title: 'Calls/s', kind: 'number', cell: (row) => formatRate(row.activity?.rates.callsPerSecond) },
    { title: 'Errors/s', kind: 'number', cell: (row) => formatRate(row.activity?.rates.errorsPerSecond) },
    { title: 'p50', kind: 'number', cell: (row) => formatDuration(row.activity?.rates.p50Ms) },
    { title: 'p99', kind: 'number', cell: (row) => formatDuration(row.activity?.rates.p99Ms) },
    { title: 'Calls (1 h)', kind: 'number', cell: (row) => formatCount(row.activity?.callsLastHour ?? 0) },
  ];
  return html`<${Table} label="Functions" columns=${columns} rows=${rows} keys=${['space', 'functionId']}>${children}<//>`;
}

/** @param {Row} row */
export function instancesByNode({ activity }) {
  const used = Object.entries(activity?.nodes ?? {}).filter(([, { warm, frozen }]) => warm + frozen > 0);
  return used.map(([node, placement]) => `${describeInstances(placement)} on ${node}`).join(' · ') || '–';
}
