import { Badge } from '../../components/Badge.js';
import { ErrorText } from '../../components/ErrorText.js';
import { FunctionLink } from '../../components/FunctionLink.js';
import { HttpStatus } from '../../components/HttpStatus.js';
import { Table } from '../../components/Table.js';
import { Time } from '../../components/Time.js';
import { formatDuration, plain } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { pageUrl } from '../../lib/paths.js';

/** @param {{ space: string, calls?: Api['FoundCall'][], children: Children }} props */
export function CallTable({ space, calls, children }) {
  /** @type {Column<Api['FoundCall'] & { eventType?: string | null }>[]} */
  const columns = [
    { title: 'Time', cell: (call) => html`<${Time} at=${call.startedAtMs} />` },
    { title: 'Function', cell: (call) => html`<${FunctionLink} space=${space} functionId=${call.functionId} />` },
    {
      title: 'Trigger',
      kind: 'wide',
      cell: ({ trigger, eventType, method, path, error }) => html`
        ${plain(method ? `${method} ${path ?? ''}` : (eventType ?? trigger))}
        ${!method && eventType && html` <small>${trigger}</small>`}
        ${error && html`<${ErrorText} text=${error} />`}
      `,
    },
    { title: 'Status', cell: statusOf },
    { title: 'Release', kind: 'number', cell: (call) => call.release ?? '–' },
    { title: 'Duration', kind: 'number', cell: (call) => formatDuration(call.durationUs / 1000) },
    { title: 'Node', cell: (call) => call.node },
    {
      title: 'Logs',
      kind: 'actions',
      cell: ({ functionId, invocationId: invocation }) =>
        html`<a href=${pageUrl(space, ['functions', functionId, 'logs'], { invocation })}>View logs</a>`,
    },
  ];
  const keys = ['invocationId', 'functionId', 'startedAtMs'];
  return html`<${Table} label="Calls" columns=${columns} rows=${calls} keys=${keys}>${children}<//>`;
}

/** @param {Api['FoundCall']} call */
function statusOf({ status, error }) {
  // A call can fail although the function has answered with a success.
  if (status && (status >= 400 || !error)) return html`<${HttpStatus} status=${status} />`;
  return html`<${Badge} state=${error ? 'failed' : 'succeeded'} />`;
}
