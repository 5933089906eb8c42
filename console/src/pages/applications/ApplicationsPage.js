import { Card } from '../../components/Card.js';
import { Empty } from '../../components/Empty.js';
import { Page } from '../../components/Page.js';
import { Pending } from '../../components/Pending.js';
import { Table } from '../../components/Table.js';
import { html } from '../../lib/html.js';
import { pageUrl, spacePath } from '../../lib/paths.js';
import { useResource } from '../../lib/resource.js';
import { ApplicationState } from './ApplicationState.js';

const INTERVAL_MS = 10_000;

/** @type {Column<Api['ApplicationView']>[]} */
const COLUMNS = [
  {
    title: 'Application',
    cell: ({ space, name }) => html`<a href=${pageUrl(space, ['applications', name])}>${name}</a>`,
  },
  { title: 'State', cell: (row) => html`<${ApplicationState} application=${row} />` },
  { title: 'Domains', kind: 'wide', cell: (row) => row.domains?.join(', ') || '–' },
  { title: 'Functions', kind: 'number', cell: (row) => Object.keys(row.functions ?? {}).length },
];

/** @param {Route} route */
export function ApplicationsPage({ space }) {
  /** @type {Resource<Api['Applications']>} */
  const list = useResource(spacePath(space, 'applications'), INTERVAL_MS);
  return html`
    <${Page} title="Applications" about="Space ${space}">
      <${Card}>
        <${Pending} resource=${list} />
        <${Table} label="Applications" columns=${COLUMNS} rows=${list.data?.applications} keys=${['name']}>
          <${Empty} title="No applications yet" command="hearth init && hearth up">
            An application is several functions that are released together. In a directory with a Dockerfile:
          <//>
        <//>
      <//>
    <//>
  `;
}
