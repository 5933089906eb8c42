import { ErrorText } from '../../components/ErrorText.js';
import { Table } from '../../components/Table.js';
import { Time } from '../../components/Time.js';
import { hasEnded } from '../../lib/executions.js';
import { formatDuration } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { useState } from '../../vendor/hooks.js';
import { InvocationLogs } from '../logs/InvocationLogs.js';

/** @typedef {Omit<Api['StepAttempt'], 'number'> & { number?: number }} Row */

/** @type {Column<Row>} */
const NUMBER = { title: 'Attempt', cell: (row) => row.number };

/** @type {Column<Row>[]} */
const COLUMNS = [
  { title: 'Started', cell: (row) => html`<${Time} at=${row.startedAtMs} />` },
  { title: 'Error', kind: 'wide', cell: (row) => html`<${ErrorText} text=${row.error} />` },
  {
    title: 'Duration',
    kind: 'number',
    cell: (row) => formatDuration(row.endedAtMs && row.endedAtMs - row.startedAtMs),
  },
];

/**
 * The invocations of a workflow or the attempts of a step, with the logs of the one that the user chooses.
 * @param {{ label: string, execution: Api['Execution'], rows: Row[] }} props
 */
export function InvocationTable({ label, execution, rows }) {
  const [chosen, setChosen] = useState(/** @type {Row['invocation']} */ (null));
  /** @param {Row} row */
  const toggle = ({ invocation }) =>
    invocation &&
    html`
      <button aria-pressed=${invocation === chosen} onClick=${() => setChosen(invocation === chosen ? null : invocation)}>View logs</button>
    `;
  const columns = [...(rows[0]?.number ? [NUMBER] : []), ...COLUMNS, { title: 'Logs', kind: 'actions', cell: toggle }];
  const isRunning = !hasEnded(execution) && rows.some((row) => row.invocation === chosen && !row.endedAtMs);
  return html`
    <${Table} label=${label} columns=${columns} rows=${rows} keys=${['number', 'invocation', 'startedAtMs']} step=${10} />
    ${
      chosen &&
      html`<${InvocationLogs} space=${execution.space} functionId=${execution.functionId} invocation=${chosen} isRunning=${isRunning} />`
    }
  `;
}
