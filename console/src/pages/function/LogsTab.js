import { plain } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { pageUrl } from '../../lib/paths.js';
import { InvocationLogs } from '../logs/InvocationLogs.js';
import { Logs } from './Logs.js';

/** @param {import('./FunctionPage.js').TabProps} props */
export function LogsTab({ space, id, path, query: { invocation } }) {
  if (invocation) {
    const all = pageUrl(space, ['functions', id, 'logs']);
    return html`
      <p>Written during invocation <code>${plain(invocation)}</code>. <a href=${all}>Show all</a></p>
      <${InvocationLogs} space=${space} functionId=${id} invocation=${invocation} />
    `;
  }
  return html`
    <p>Live output from all nodes. <a href=${pageUrl(space, ['logs'], { function: id })}>Search older logs</a></p>
    <${Logs} space=${space} path=${path} />
  `;
}
