import { Badge } from '../../components/Badge.js';
import { Card } from '../../components/Card.js';
import { Pending } from '../../components/Pending.js';
import { formatCount, plain } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { useResource } from '../../lib/resource.js';

const INTERVAL_MS = 60_000;
const FINDINGS_MAX = 50;
const TEXT_LENGTH_MAX = 1000;

/** What `hearth doctor` finds, with the remedies. */
export function Findings() {
  /** @type {Resource<Api['Findings']>} */
  const report = useResource('/v1/cluster/findings', INTERVAL_MS);
  const { checks = [], findings = [] } = report.data ?? {};
  const passed = `All checks passed: ${plain(checks.join(', '))}.`;
  const more = findings.length - FINDINGS_MAX;
  return html`
    <${Card} title="Checks">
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
