import { plain } from '../lib/format.js';
import { html } from '../lib/html.js';
import { useState } from '../vendor/hooks.js';

/**
 * A table that grows by `step` rows on request. Without rows it shows its children.
 * @template Row
 * @param {object} props
 * @param {string} props.label
 * @param {Column<Row>[]} props.columns
 * @param {Row[]} [props.rows]
 * @param {(keyof Row)[]} props.keys the fields that identify a row, so that focus and dialogs stay with it
 * @param {number} [props.step]
 * @param {Children} props.children
 */
export function Table({ label, columns, rows, keys, step = 100, children }) {
  const [shown, setShown] = useState(step);
  if (!rows) return null;
  if (rows.length === 0) return children;
  const head = columns.map(({ title, kind }) => {
    const isUnseen = kind === 'actions' || kind === 'select';
    return html`<th scope="col" class=${kind}><span class=${isUnseen ? 'unseen' : ''}>${title}</span></th>`;
  });
  const body = rows.slice(0, shown).map((row) => {
    const cells = columns.map(({ title, kind, cell }) => {
      const content = cell(row);
      return html`<td class=${kind} data-title=${title}>${typeof content === 'string' ? plain(content) : content}</td>`;
    });
    return html`<tr key=${keys.map((key) => row[key]).join('/')}>${cells}</tr>`;
  });
  return html`
    <div class="table">
      <table aria-label=${label}><thead><tr>${head}</tr></thead><tbody>${body}</tbody></table>
    </div>
    ${rows.length > shown && html`<div><button class="small" onClick=${() => setShown(shown + step)}>Show more</button></div>`}
  `;
}
