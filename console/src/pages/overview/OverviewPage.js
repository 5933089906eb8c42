import { Card } from '../../components/Card.js';
import { Empty } from '../../components/Empty.js';
import { Page } from '../../components/Page.js';
import { Traffic } from '../../components/Traffic.js';
import { html } from '../../lib/html.js';
import { useLive } from '../../lib/live.js';
import { pageUrl, widestPath } from '../../lib/paths.js';
import { isAdmin } from '../../lib/session.js';
import { FunctionTable } from '../functions/FunctionTable.js';
import { ClusterAttention } from './ClusterAttention.js';
import { NodeTable } from './NodeTable.js';
import { SpaceAttention } from './SpaceAttention.js';

/**
 * How the cluster is doing or, for a member, the space.
 * @param {Route} route
 */
export function OverviewPage({ space }) {
  const live = useLive(widestPath(space), { withHistory: true });
  const { activity } = live;
  const busiest = activity?.functions.toSorted((left, right) => right.callsLastHour - left.callsLastHour).slice(0, 5);
  const attention = isAdmin()
    ? html`<${ClusterAttention} space=${space} activity=${activity} />`
    : html`<${SpaceAttention} space=${space} activity=${activity} />`;
  return html`
    <${Page} title="Overview" about=${isAdmin() ? 'All nodes and spaces' : `Space ${space}`} live=${live}>
      ${
        activity &&
        html`
        ${attention}
        <${Traffic} live=${live} />
        ${isAdmin() && html`<${NodeTable} nodes=${activity.nodes} />`}
        <${Card} title="Busiest functions" actions=${html`<a href=${pageUrl(space, ['functions'])}>All functions</a>`}>
          <${FunctionTable} rows=${busiest?.map((row) => ({ ...row, activity: row }))} withSpace=${isAdmin()}>
            <${Empty} title="No calls in the last hour">
              Open <a href=${pageUrl(space, ['functions'])}>Functions</a> to create or call one.
            <//>
          <//>
        <//>
      `
      }
    <//>
  `;
}
