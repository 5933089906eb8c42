import { Card } from '../../components/Card.js';
import { Table } from '../../components/Table.js';
import { Time } from '../../components/Time.js';
import { formatCount, plain } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { pageUrl } from '../../lib/paths.js';
import { useState } from '../../vendor/hooks.js';
import { DeadLetterActions } from './DeadLetterActions.js';

/**
 * The newest dead letters, of which the user can select some.
 * @param {{ search: Api['DeadLetterSearch'], space: string, onDone: () => void }} props
 */
export function DeadLetterTable({ search: { deadLetters, total }, space, onDone }) {
  const [checked, setChecked] = useState(/** @type {Record<string, boolean>} */ ({}));
  const ids = deadLetters.map(({ id }) => id).filter((id) => checked[id]);
  /** @type {Column<Api['DeadLetter']>[]} */
  const columns = [
    {
      title: 'Selected',
      kind: 'select',
      cell: ({ id }) => html`
        <input type="checkbox" aria-label="Select ${id}" checked=${Boolean(checked[id])}
          onChange=${() => setChecked({ ...checked, [id]: !checked[id] })} />
      `,
    },
    {
      title: 'Event',
      cell: (row) =>
        html`<a href=${pageUrl(row.space, ['dead-letters', row.id])}>${plain(row.eventType || row.id)}</a>`,
    },
    { title: 'Function', cell: (row) => row.functionId },
    { title: 'Reason', cell: (row) => row.code },
    { title: 'Attempts', kind: 'number', cell: (row) => row.attempts },
    { title: 'Failed at', kind: 'number', cell: (row) => html`<${Time} at=${row.diedAtMs} />` },
  ];
  const title =
    (total > deadLetters.length ? `The newest ${deadLetters.length} of ` : '') + formatCount(total, 'dead letter');
  const actions = html`<${DeadLetterActions} which="selected" count=${ids.length} space=${space} filter=${{ ids }} onDone=${onDone} />`;
  return html`
    <${Card} title=${title} actions=${actions}>
      <${Table} label="Dead letters" columns=${columns} rows=${deadLetters} keys=${['id']} step=${25} />
    <//>
  `;
}
