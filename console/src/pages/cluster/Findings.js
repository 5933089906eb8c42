import { Badge } from '../../components/Badge.js';
import { Card } from '../../components/Card.js';
import { Pending } from '../../components/Pending.js';
import { Time } from '../../components/Time.js';
import { formatCount, plain } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { readBody, useCombined } from '../../lib/resource.js';

const INTERVAL_MS = 30_000;
const FINDINGS_MAX = 50;
const TEXT_LENGTH_MAX = 1000;

/**
 * What `hearth doctor` finds, with the remedies. The checks run again whenever the state of a node changes.
 * @param {{ nodes: Api['NodeActivity'][] }} props
 */
export function Findings({ nodes }) {
  /** @type {Resource<Api['Findings'] & { atMs: number }>} */
  const report = useCombined(
    nodes.map(({ name, state, problem, deliveryProblem }) => [name, state, Boolean(problem), Boolean(deliveryProblem)]),
    async (signal) => ({ ...(await readBody('/v1/cluster/findings', signal)), atMs: Date.now() }),
    INTERVAL_MS,
  );
  const { checks = [], findings = [], atMs } = report.data ?? {};
  const passed = `All checks passed: ${plain(checks.join(', '), TEXT_LENGTH_MAX)}.`;
  const actions = html`
    ${atMs && html`<small>Checked at <${Time} at=${atMs} /></small>`}
    <button onClick=${report.reload}>Check again</button>
  `;
  const more = findings.length - FINDINGS_MAX;
  return html`
    <${Card} title="Checks" actions=${actions}>
      <${Pending} resource=${report} />
      ${report.data && findings.length === 0 && html`<p class="notice good">${passed}</p>`}
      ${findings.length > 0 && html`<ul class="list">${findings.slice(0, FINDINGS_MAX).map(renderFinding)}</ul>`}
      ${more > 0 && html`<p class="muted">Run hearth doctor for ${formatCount(more, 'more finding')}.</p>`}
    <//>
  `;
}

/** @param {Api['Finding']} finding */
function renderFinding({ severity, check, node, problem, remedy, silencedUntilMs }) {
  return html`
    <li>
      <div class="row">
        <${Badge} state=${severity} /><strong>${plain(node ? `${check} on ${node}` : check)}</strong>
        ${silencedUntilMs && html`<span class="muted">alert silenced</span>`}
      </div>
      <p>${plain(problem, TEXT_LENGTH_MAX)}</p>
      <p class="muted">Suggested fix: ${plain(remedy, TEXT_LENGTH_MAX)}</p>
    </li>
  `;
}
