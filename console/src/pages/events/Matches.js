import { Badge } from '../../components/Badge.js';
import { Empty } from '../../components/Empty.js';
import { FunctionLink } from '../../components/FunctionLink.js';
import { Table } from '../../components/Table.js';
import { html } from '../../lib/html.js';
import { pageUrl } from '../../lib/paths.js';

/**
 * The subscriptions that get an event, and why the others do not.
 * @param {{ space: string, matches?: Api['EventMatch'][] }} props
 */
export function Matches({ space, matches }) {
  if (!matches)
    return html`<p class="muted">Publish an event or do a dry run to see which subscriptions match, and why others do not.</p>`;
  /** @type {Column<Api['EventMatch']>[]} */
  const columns = [
    { title: 'Function', cell: (row) => html`<${FunctionLink} space=${space} functionId=${row.functionId} />` },
    { title: 'Subscribed to', cell: (row) => row.eventType },
    {
      title: 'Result',
      cell: (row) => (row.mismatch ? `No match: ${row.mismatch}` : html`<${Badge} state="matched" />`),
    },
  ];
  return html`
    <${Table} label="Matches" columns=${columns} rows=${matches} keys=${['subscriptionId']} step=${10}>
      <${Empty} title="No subscriptions in this space">
        Open a <a href=${pageUrl(space, ['functions'])}>function</a> and add one.
      <//>
    <//>
  `;
}
