import { Card } from '../../components/Card.js';
import { Empty } from '../../components/Empty.js';
import { FunctionLink } from '../../components/FunctionLink.js';
import { Table } from '../../components/Table.js';
import { html } from '../../lib/html.js';
import { pageUrl } from '../../lib/paths.js';

/** @type {Column<{ space: string, functionId: string, version: number }>[]} */
const COLUMNS = [
  { title: 'Function', kind: 'wide', cell: (row) => html`<${FunctionLink} ...${row} />` },
  { title: 'Version', cell: (row) => row.version },
  {
    title: 'Calls and logs',
    kind: 'actions',
    cell: ({ space, functionId }) => html`
      <a href=${pageUrl(space, ['calls'], { function: functionId })}>Its calls</a>
      <a href=${pageUrl(space, ['logs'], { function: functionId })}>Its logs</a>
    `,
  },
];

/** @param {{ application: Api['ApplicationView'] }} props */
export function ApplicationFunctions({ application: { space, functions = {} } }) {
  const rows = Object.entries(functions).map(([functionId, version]) => ({ space, functionId, version }));
  return html`
    <${Card} title="Functions">
      <${Table} label="Functions" columns=${COLUMNS} rows=${rows} keys=${['functionId']}>
        <${Empty} title="No function is in service" command="hearth up">They appear once a release has passed its checks.<//>
      <//>
    <//>
  `;
}
