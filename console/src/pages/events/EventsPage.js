import { Badge } from '../../components/Badge.js';
import { Card } from '../../components/Card.js';
import { DialogButton } from '../../components/DialogButton.js';
import { Empty } from '../../components/Empty.js';
import { Field } from '../../components/Field.js';
import { MissingNodes } from '../../components/MissingNodes.js';
import { Page } from '../../components/Page.js';
import { Pending } from '../../components/Pending.js';
import { Table } from '../../components/Table.js';
import { Time } from '../../components/Time.js';
import { plain } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { pageUrl, spacePath } from '../../lib/paths.js';
import { useResource } from '../../lib/resource.js';
import { isViewer } from '../../lib/session.js';
import { Publisher } from './Publisher.js';

/** @param {Route} route */
export function EventsPage({ space }) {
  /** @type {Resource<Api['EventSteps']>} */
  const list = useResource(spacePath(space, 'events'));
  const lastSteps = list.data && new Map(list.data.steps.map((step) => [step.delivery ?? step.eventId, step]));
  /** @type {Column<Api['EventStep']>[]} */
  const columns = [
    {
      title: 'Event',
      cell: (step) => html`<a href=${pageUrl(space, ['events', step.eventId])}>${plain(step.eventType)}</a>`,
    },
    { title: 'ID', kind: 'wide', cell: (step) => html`<code class="muted">${plain(step.eventId)}</code>` },
    { title: 'Function', cell: (step) => step.functionId ?? '–' },
    { title: 'State', cell: (step) => html`<${Badge} state=${step.state} />` },
    { title: 'Time', kind: 'number', cell: (step) => html`<${Time} at=${step.atMs} />` },
  ];

  /** @param {Fields} fields */
  async function find({ id }) {
    location.assign(pageUrl(space, ['events', id]));
    return '';
  }

  const actions = html`
    <${DialogButton} label="Find by ID" submit="Find" isQuery onSubmit=${find}><${Field} label="Event ID" name="id" required /><//>
    <button onClick=${list.reload}>Refresh</button>
  `;
  const rows = lastSteps && [...lastSteps.values()].reverse().sort((left, right) => right.atMs - left.atMs);
  return html`
    <${Page} title="Events" about="Space: ${space}">
      ${!isViewer(space) && html`<${Publisher} space=${space} onPublished=${list.reload} />`}
      <${Card} title="Recent deliveries" actions=${actions}>
        <${Pending} resource=${list} />
        <${MissingNodes} nodes=${list.data?.missing} />
        <${Table} label="Recent deliveries" columns=${columns} rows=${rows} keys=${['eventId', 'delivery']} step=${10}>
          <${Empty} title="No recent events">${isViewer(space) ? 'Events appear here once they are published.' : 'Publish one above.'}<//>
        <//>
      <//>
    <//>
  `;
}
