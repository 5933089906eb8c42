import { plain } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { pageUrl } from '../../lib/paths.js';
import { Logs } from './Logs.js';

/** @param {import('./FunctionPage.js').TabProps} props */
export function LogsTab({ space, id, path, query: { invocation } }) {
  const all = pageUrl(space, ['functions', id, 'logs']);
  return html`
    ${invocation && html`<p>Written during invocation <code>${plain(invocation)}</code>. <a href=${all}>Show all</a></p>`}
    <${Logs} key=${invocation} path=${path} invocation=${invocation} />
  `;
}
