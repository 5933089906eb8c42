import { Badge } from '../../components/Badge.js';
import { Bar } from '../../components/Bar.js';
import { FunctionLink } from '../../components/FunctionLink.js';
import { formatCount, formatDuration, formatRate, plain } from '../../lib/format.js';
import { describeInstances } from '../../lib/functions.js';
import { html } from '../../lib/html.js';
import { describeProcessors, hasLostStore } from '../../lib/nodes.js';

/**
 * A node with the functions that run on it.
 * @param {{ node: Api['NodeActivity'], functions: Api['FunctionActivity'][] }} props
 */
export function NodeCard({ node, functions }) {
  const isDown = node.state === 'dead' || node.state === 'silent';
  const items = functions
    .filter(({ nodes }) => Object.hasOwn(nodes, node.name))
    .map(
      ({ space, functionId, nodes }) => html`
        <li class="row spread" key="${space}/${functionId}">
          <${FunctionLink} space=${space} functionId=${functionId} withSpace />
          <small>${describeInstances(nodes[node.name]) || 'no instances'} · ${formatRate(nodes[node.name].runsPerSecond)}/s</small>
        </li>
      `,
    );
  const staleMs = node.storeStalenessSeconds * 1000;
  const labels = Object.entries(node.labels).map(([name, value]) => `${name}=${value}`);
  const place = (node.zone ? [`zone ${node.zone}`, ...labels] : labels).join(' · ');
  const load = html`
    <div>
      <p>${formatRate(node.rates.callsPerSecond)} calls/s received · ${formatCount(node.freeSlots, 'free slot')}</p>
      <small>${formatCount(node.memoryUsedMb)} of ${formatCount(node.memoryMaxMb)} MiB reserved by instance limits</small>
      <${Bar} share=${node.memoryUsedMb / node.memoryMaxMb} />
    </div>
    ${node.processors && html`<${Processors} processors=${node.processors} />`}
    ${node.problem && html`<p class="notice bad">This node is receiving less traffic: ${plain(node.problem, 400)}</p>`}
    ${hasLostStore(node) && html`<p class="notice warn">No response from the config store for ${formatDuration(staleMs)}.</p>`}
    ${node.deliveryProblem && html`<p class="notice bad">This node cannot deliver events: ${plain(node.deliveryProblem, 400)}</p>`}
    ${items.length ? html`<ul class="list">${items}</ul>` : html`<p class="muted">No functions are running on this node.</p>`}
  `;
  return html`
    <section class="card stack node ${isDown ? 'down' : ''}" aria-label="Node ${plain(node.name)}">
      <div class="row spread" aria-live="polite" aria-atomic="true">
        <h2>${plain(node.name)}</h2>
        <${Badge} state=${node.state} />
      </div>
      ${place && html`<small>${plain(place, 2200)}</small>`}
      ${isDown ? html`<p class="muted">This node is not responding. Calls are routed to the other nodes.</p>` : load}
    </section>
  `;
}

/** @param {{ processors: Api['NodeProcessors'] }} props */
function Processors({ processors }) {
  return html`
    <div title="Utilization includes all processes on these CPUs, not only functions.">
      <small>${describeProcessors(processors)}</small>
      <${Bar} share=${Math.min(processors.pressurePercent / 100, 1)} />
    </div>
  `;
}
