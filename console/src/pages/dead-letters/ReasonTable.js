import { Card } from '../../components/Card.js';
import { ErrorText } from '../../components/ErrorText.js';
import { FunctionLink } from '../../components/FunctionLink.js';
import { Table } from '../../components/Table.js';
import { formatCount } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { pageUrl } from '../../lib/paths.js';
import { DeadLetterActions } from './DeadLetterActions.js';

/** @param {{ reasons: Api['DeadLetterReason'][], untilMs?: number, onDone: () => void }} props */
export function ReasonTable({ reasons, untilMs, onDone }) {
  /** @param {Api['DeadLetterReason']} reason */
  const filterOf = (reason) => ({ function: reason.functionId, code: reason.code });
  /** @type {Column<Api['DeadLetterReason']>[]} */
  const columns = [
    { title: 'Function', cell: (row) => html`<${FunctionLink} ...${row} />` },
    {
      title: 'Reason',
      cell: (row) => html`<a href=${pageUrl(row.space, ['dead-letters'], filterOf(row))}>${row.code}</a>`,
    },
    { title: 'Sample error', kind: 'wide', cell: (row) => html`<${ErrorText} text=${row.message} />` },
    { title: 'Count', kind: 'number', cell: (row) => formatCount(row.count) },
    {
      title: 'Actions',
      kind: 'actions',
      cell: (row) =>
        untilMs &&
        html`<${DeadLetterActions} count=${row.count} space=${row.space} filter=${{ ...filterOf(row), untilMs }} onDone=${onDone} />`,
    },
  ];
  return html`
    <${Card} title="By reason">
      <${Table} label="Reasons" columns=${columns} rows=${reasons} keys=${['space', 'functionId', 'code']} />
    <//>
  `;
}
