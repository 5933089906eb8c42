import { Empty } from '../../components/Empty.js';
import { MissingNodes } from '../../components/MissingNodes.js';
import { Page } from '../../components/Page.js';
import { Pending } from '../../components/Pending.js';
import { html } from '../../lib/html.js';
import { pageUrl, spacePath, withQuery } from '../../lib/paths.js';
import { useResource } from '../../lib/resource.js';
import { useEffect, useState } from '../../vendor/hooks.js';
import { Delivery } from './Delivery.js';

const OPEN_STATES = ['queued', 'started', 'retrying'];

/**
 * One event, from its arrival to the end of every delivery. It is read again until all of them have ended.
 * @param {Route} route
 */
export function EventPage({ space, id }) {
  const [isOpen, setOpen] = useState(false);
  /** @type {Resource<Api['EventSteps']>} */
  const list = useResource(withQuery(spacePath(space, 'events'), { id }), isOpen ? 2000 : undefined);
  const steps = list.data?.steps ?? [];
  const ids = new Set(steps.map((step) => step.delivery));
  const deliveries = [...ids].map((delivery) => steps.filter((step) => step.delivery === delivery));
  useEffect(() => setOpen(deliveries.some((own) => OPEN_STATES.includes(own[own.length - 1].state))), [list.data]);
  return html`
    <${Page} title=${steps[0]?.eventType ?? 'Event'} about="Event ${id}" actions=${html`<button onClick=${list.reload}>Refresh</button>`}>
      <${Pending} resource=${list} />
      <${MissingNodes} nodes=${list.data?.missing} />
      ${deliveries.map((own) => html`<${Delivery} key=${own[0].delivery} space=${space} steps=${own} />`)}
      ${
        list.data?.steps.length === 0 &&
        html`
        <${Empty} title="Event not found">
          Nodes keep only recent events. If its delivery failed, look in the <a href=${pageUrl(space, ['dead-letters'])}>dead letters</a>.
        <//>
      `
      }
    <//>
  `;
}
