import { Card } from '../../components/Card.js';
import { ErrorText } from '../../components/ErrorText.js';
import { Table } from '../../components/Table.js';
import { Time } from '../../components/Time.js';
import { formatDuration } from '../../lib/format.js';
import { html } from '../../lib/html.js';

/** @type {Column<Api['Attempt']>[]} */
const COLUMNS = [
  { title: 'Started', cell: (row) => html`<${Time} at=${row.startedAtMs} />` },
  // While an attempt is running, its record has only the node that started it.
  { title: 'Node', cell: (row) => (row.endedAtMs ? row.node : `via ${row.node}`) },
  { title: 'Version', cell: (row) => row.version ?? '–' },
  { title: 'Error', kind: 'wide', cell: (row) => html`<${ErrorText} text=${row.error?.message} />` },
  {
    title: 'Duration',
    kind: 'number',
    cell: (row) => formatDuration(row.endedAtMs && row.endedAtMs - row.startedAtMs),
  },
];

/** @param {{ execution: Api['Execution'] }} props */
export function AttemptTable({ execution: { attempts, attemptsMade } }) {
  const isCut = attempts.length > 0 && attemptsMade > attempts.length;
  return html`
    <${Card} title=${isCut ? `The last ${attempts.length} of ${attemptsMade} attempts` : 'Attempts'}>
      <${Table} label="Attempts" columns=${COLUMNS} rows=${attempts} keys=${['startedAtMs', 'node']}>
        <p class="muted">No attempt has started.</p>
      <//>
    <//>
  `;
}
