import { Card } from '../../components/Card.js';
import { Empty } from '../../components/Empty.js';
import { Page } from '../../components/Page.js';
import { Pending } from '../../components/Pending.js';
import { access } from '../../lib/api.js';
import { readApplications } from '../../lib/applications.js';
import { html } from '../../lib/html.js';
import { currentActivity, useLive } from '../../lib/live.js';
import { pageUrl, spacePath } from '../../lib/paths.js';
import { useCombined } from '../../lib/resource.js';
import { ApplicationTable } from './ApplicationTable.js';

const INTERVAL_MS = 10_000;
const SPACES_MAX = 10;

/** @param {Route} route */
export function ApplicationsPage({ space }) {
  const live = useLive(spacePath(space));
  const list = useCombined([space], (signal) => readApplications(space, signal), INTERVAL_MS);
  const others = access.value?.spaces.filter((name) => name !== space).slice(0, SPACES_MAX) ?? [];
  const links = others.map((name, at) => html`${at > 0 && ', '}<a href=${pageUrl(name, ['applications'])}>${name}</a>`);
  return html`
    <${Page} title="Applications" about="Space: ${space}" live=${live}>
      <${Card}>
        <${Pending} resource=${list} />
        <${ApplicationTable} applications=${list.data} activity=${currentActivity(live)}>
          <${Empty} title="No applications yet" command="hearth init && hearth up">
            An application is a group of functions that are released together. In a Python or Node.js project, or one with a Dockerfile:
          <//>
        <//>
        ${list.data?.length === 0 && links.length > 0 && html`<p>This page shows only the space ${space}. Other spaces: ${links}</p>`}
      <//>
    <//>
  `;
}
