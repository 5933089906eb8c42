import { Page } from '../../components/Page.js';
import { html } from '../../lib/html.js';
import { useLive } from '../../lib/live.js';
import { Findings } from './Findings.js';
import { Forwards } from './Forwards.js';
import { NodeCard } from './NodeCard.js';

export function ClusterPage() {
  const live = useLive('/v1/cluster');
  const { nodes = [], functions } = live.activity ?? {};
  return html`
    <${Page} title="Nodes" about="Node health, function placement and call forwarding" live=${live}>
      <div class="columns">
        ${nodes.map((node) => html`<${NodeCard} key=${node.name} node=${node} functions=${functions} />`)}
      </div>
      ${live.activity && html`<${Findings} nodes=${nodes} /><${Forwards} nodes=${nodes} />`}
    <//>
  `;
}
