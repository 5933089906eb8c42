import { Card } from '../../components/Card.js';
import { DeleteButton } from '../../components/DeleteButton.js';
import { DialogButton } from '../../components/DialogButton.js';
import { Empty } from '../../components/Empty.js';
import { Field } from '../../components/Field.js';
import { Pending } from '../../components/Pending.js';
import { Table } from '../../components/Table.js';
import { request } from '../../lib/api.js';
import { parseJson } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { spacePath } from '../../lib/paths.js';
import { useResource } from '../../lib/resource.js';

const METHODS = ['GET', 'POST', 'PUT', 'PATCH', 'DELETE', 'HEAD', 'OPTIONS'];

/** @param {import('./FunctionPage.js').TabProps} props */
export function SubscriptionsTab({ space, id }) {
  const base = spacePath(space, 'subscriptions');
  /** @type {Resource<Api['Subscriptions']>} */
  const list = useResource(base);

  /** @param {Fields} fields */
  async function subscribe({ event, path, method, filter }) {
    await request('POST', base, {
      functionId: id,
      event,
      path,
      method: event === 'http' ? method : undefined,
      filter: parseJson('The filter', filter),
    });
    list.reload();
    return `Subscribed to ${event}.`;
  }

  /** @type {Column<Api['Subscription']>[]} */
  const columns = [
    { title: 'Event', cell: (row) => row.event ?? `${row.eventType} (${row.type})` },
    { title: 'Path', cell: (row) => `${row.method ?? ''} ${row.path}` },
    { title: 'Alias', cell: (row) => row.alias ?? '–' },
    { title: 'Filter', kind: 'wide', cell: (row) => (row.filter ? JSON.stringify(row.filter) : '–') },
    {
      title: 'Actions',
      kind: 'actions',
      // The id is escaped already.
      cell: (row) =>
        html`<${DeleteButton} name=${row.event ?? row.eventType} target="${base}/${row.subscriptionId}" onDone=${list.reload} />`,
    },
  ];
  const newButton = html`
    <${DialogButton} label="New subscription" submit="Subscribe" onSubmit=${subscribe}>
      <${Field} label="Event" name="event" hint="A type such as order.placed, a pattern such as order.*, or http." required />
      <${Field} label="Path" name="path" defaultValue="/" required />
      <${Field} label="Method (HTTP only)" name="method" options=${METHODS} />
      <${Field} label="Filter (JSON)" name="filter" placeholder='{"source": "/shop"}' />
    <//>
  `;
  const rows = list.data?.subscriptions.filter(({ functionId }) => functionId === id);
  return html`
    <${Card} title="Subscriptions" actions=${newButton}>
      <${Pending} resource=${list} />
      <${Table} label="Subscriptions" columns=${columns} rows=${rows} keys=${['subscriptionId']}>
        <${Empty} title="No subscriptions yet">Add one to send events or HTTP requests to this function.<//>
      <//>
    <//>
  `;
}
