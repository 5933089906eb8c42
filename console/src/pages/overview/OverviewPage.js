import { Card } from '../../components/Card.js';
import { Empty } from '../../components/Empty.js';
import { Page } from '../../components/Page.js';
import { Traffic } from '../../components/Traffic.js';
import { access } from '../../lib/api.js';
import { readApplications, releaseMarks } from '../../lib/applications.js';
import { formatCount } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { currentActivity, useLive } from '../../lib/live.js';
import { pageUrl, widestPath } from '../../lib/paths.js';
import { useCombined } from '../../lib/resource.js';
import { isAdmin } from '../../lib/session.js';
import { ApplicationTable } from '../applications/ApplicationTable.js';
import { FunctionTable } from '../functions/FunctionTable.js';
import { ClusterAttention } from './ClusterAttention.js';
import { NodeTable } from './NodeTable.js';
import { SpaceAttention } from './SpaceAttention.js';

const INTERVAL_MS = 30_000;
/** Each space takes a request or more. */
const SPACES_MAX = 20;

/**
 * How the cluster is doing or, for a member, the space.
 * @param {Route} route
 */
export function OverviewPage({ space }) {
  const live = useLive(widestPath(space), { withHistory: true });
  const { activity } = live;
  const busiest = activity?.functions.toSorted((left, right) => right.callsLastHour - left.callsLastHour).slice(0, 5);
  const { applications, uncheckedSpaces } = useApplications(space, activity);
  const attention = isAdmin() ? ClusterAttention : SpaceAttention;
  const applicationsCard = html`
    <${Card} title="Applications">
      <${ApplicationTable} applications=${applications.data} activity=${currentActivity(live)} withSpace=${isAdmin()} />
      ${uncheckedSpaces > 0 && html`<small>The applications of ${formatCount(uncheckedSpaces, 'more space')} are not checked. Select a space to include it.</small>`}
    <//>
  `;
  return html`
    <${Page} title="Overview" about=${isAdmin() ? 'All nodes and spaces' : `Space: ${space}`} live=${live}>
      ${
        activity &&
        html`
        <${attention} space=${space} activity=${activity} applications=${applications} />
        <${Traffic} live=${live} releases=${releaseMarks(applications.data)} />
        ${(!!applications.data?.length || uncheckedSpaces > 0) && applicationsCard}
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

/**
 * The applications of the space or, for an admin, of the cluster. Of many spaces, it prefers those whose functions run.
 * @param {string} space
 * @param {Api['Activity']} [activity]
 */
function useApplications(space, activity) {
  const active = activity?.functions.map((entry) => entry.space) ?? [];
  const all = isAdmin() ? [...new Set([space, ...active, ...(access.value?.spaces ?? [])])] : [space];
  const spaces = all.slice(0, SPACES_MAX).sort();

  /** @param {AbortSignal} signal */
  async function read(signal) {
    const found = [];
    for (const name of spaces) found.push(...(await readApplications(name, signal)));
    return found;
  }

  return { applications: useCombined(spaces, read, INTERVAL_MS), uncheckedSpaces: all.length - spaces.length };
}
