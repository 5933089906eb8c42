import { Badge } from '../../components/Badge.js';
import { Card } from '../../components/Card.js';
import { formatCount, formatDuration, plain } from '../../lib/format.js';
import { errorShare, functionState, hasFailedLately } from '../../lib/functions.js';
import { html } from '../../lib/html.js';
import { hasLostStore } from '../../lib/nodes.js';
import { pageUrl } from '../../lib/paths.js';

const QUEUE_AGE_MS_MAX = 300_000;
const MEMORY_SHARE_MAX = 0.9;

/**
 * What is wrong, the worst first, each with a link to where it can be fixed.
 * @param {{ space: string, activity: Api['Activity'], more?: Problem[] }} props
 */
export function Attention({ space, activity, more = [] }) {
  const problems = [...findProblems(space, activity), ...more];
  problems.sort((left, right) => left.level.localeCompare(right.level));
  if (problems.length === 0) return html`<p class="notice good">Nothing needs attention.</p>`;
  const items = problems.map(
    ({ level, text, detail, url }) => html`
      <li class="row" key=${text}>
        <${Badge} state=${level} /><a href=${url}>${plain(text)}</a><span class="muted">${detail}</span>
      </li>
    `,
  );
  return html`<${Card} title="Needs attention"><ul class="list">${items}</ul><//>`;
}

/**
 * @param {string} space
 * @param {Api['Activity']} activity
 * @returns {Generator<Problem>}
 */
function* findProblems(space, { atMs, nodes, functions, deadLetters }) {
  for (const node of nodes) {
    const url = pageUrl(space, ['cluster']);
    if (node.state !== 'alive') {
      yield {
        level: ['draining', 'drained'].includes(node.state) ? 'warning' : 'critical',
        text: `Node ${node.name} is ${node.state}`,
        url,
      };
    } else if (hasLostStore(node)) {
      yield { level: 'critical', text: `Node ${node.name} cannot reach the config store`, url };
    } else if (node.memoryUsedMb > node.memoryMaxMb * MEMORY_SHARE_MAX) {
      yield { level: 'warning', text: `Node ${node.name} has little memory left for instances`, url };
    }
    if (node.problem && node.state === 'alive') {
      yield { level: 'critical', text: `Node ${node.name} gets less work`, detail: plain(node.problem), url };
    }
    if (node.deliveryProblem) {
      yield { level: 'critical', text: `Node ${node.name} cannot deliver`, detail: plain(node.deliveryProblem), url };
    }
  }
  for (const entry of functions) {
    const name = entry.space === space ? entry.functionId : `${entry.space}/${entry.functionId}`;
    const url = pageUrl(entry.space, ['functions', entry.functionId]);
    if (functionState(entry) === 'failing') {
      const detail = `${Math.round(errorShare(entry.rates) * 100)}% of its calls`;
      yield {
        level: 'critical',
        text: `${name} is failing`,
        detail,
        url,
      };
    } else if (hasFailedLately(entry)) {
      const detail = `${formatCount(entry.errorsLastHour)} of ${formatCount(entry.callsLastHour, 'call')}`;
      yield { level: 'warning', text: `${name} failed in the last hour`, detail, url };
    }
    if (entry.failedWorkflowsLastHour > 0) {
      yield {
        level: 'warning',
        text: `Workflows of ${name} failed`,
        detail: `${formatCount(entry.failedWorkflowsLastHour)} in the last hour`,
        url: pageUrl(entry.space, ['executions'], { function: entry.functionId, status: 'failed' }),
      };
    }
    if (entry.queue && atMs - entry.queue.oldestAtMs > QUEUE_AGE_MS_MAX) {
      const detail = `the oldest for ${formatDuration(atMs - entry.queue.oldestAtMs)}`;
      yield { level: 'warning', text: `Deliveries to ${name} are waiting`, detail, url: pageUrl(space, ['queues']) };
    }
  }
  if (deadLetters) {
    yield {
      level: 'warning',
      text: 'Events were not delivered',
      detail: formatCount(deadLetters, 'dead letter'),
      url: pageUrl(space, ['dead-letters']),
    };
  }
}
