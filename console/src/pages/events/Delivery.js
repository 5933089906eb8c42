import { Badge } from '../../components/Badge.js';
import { Card } from '../../components/Card.js';
import { ErrorText } from '../../components/ErrorText.js';
import { Time } from '../../components/Time.js';
import { formatDuration, plain } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { pageUrl } from '../../lib/paths.js';
import { ContentCard } from '../executions/ContentCard.js';

/** @type {Fields} */
const TITLES = {
  unmatched: 'Received, but no delivery was queued',
  queued: 'Received and queued',
  started: 'Attempt started',
  retrying: 'Attempt failed',
  delivered: 'Delivered',
  failed: 'Failed permanently',
};

/**
 * The steps of an event on its way to one function.
 * @param {{ space: string, steps: Api['EventStep'][] }} props
 */
export function Delivery({ space, steps }) {
  const { functionId, delivery, state, nextAttemptAtMs, payload } = steps[steps.length - 1];
  const items = steps.map(
    ({ state, atMs, node, invocation, message }) => html`
      <li>
        <div class="row">
          <strong>${TITLES[state] ?? state}</strong>
          <span class="muted"><${Time} at=${atMs} /> · +${formatDuration(atMs - steps[0].atMs)} · ${plain(node)}</span>
          ${functionId && invocation && html`<a href=${pageUrl(space, ['functions', functionId, 'logs'], { invocation })}>View logs</a>`}
          ${delivery && state === 'failed' && html`<a href=${pageUrl(space, ['dead-letters', delivery])}>Dead letter</a>`}
        </div>
        ${message && html`<${ErrorText} text=${message} />`}
      </li>
    `,
  );
  return html`
    <${Card} title=${functionId ? `Delivery to ${functionId}` : 'No delivery'} actions=${html`<${Badge} state=${state} />`}>
      <ol class="timeline">${items}</ol>
      ${nextAttemptAtMs && html`<p>Next attempt: <${Time} at=${nextAttemptAtMs} /></p>`}
    <//>
    ${payload && html`<${ContentCard} title="Data" content=${payload} />`}
  `;
}
