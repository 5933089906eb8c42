import { ApplicationLink } from '../../components/ApplicationLink.js';
import { FunctionBadges } from '../../components/Badge.js';
import { Page } from '../../components/Page.js';
import { Pending } from '../../components/Pending.js';
import { RestartButton } from '../../components/RestartButton.js';
import { Time } from '../../components/Time.js';
import { expectedCopies, hasFunction, readApplications } from '../../lib/applications.js';
import { plain } from '../../lib/format.js';
import { describeSource, functionState } from '../../lib/functions.js';
import { html } from '../../lib/html.js';
import { useLive } from '../../lib/live.js';
import { pageUrl, spacePath } from '../../lib/paths.js';
import { useCombined, useResource } from '../../lib/resource.js';
import { isViewer } from '../../lib/session.js';
import { ActivityTab } from './ActivityTab.js';
import { CallTab } from './CallTab.js';
import { LogsTab } from './LogsTab.js';
import { PauseButton } from './PauseButton.js';
import { SettingsTab } from './SettingsTab.js';
import { SubscriptionsTab } from './SubscriptionsTab.js';
import { VersionsTab } from './VersionsTab.js';

/**
 * What every tab gets: the route, the function's path in the API, its record, and its application if it has one.
 * @typedef {Route & { path: string, record: Api['Function'], reload: () => void, live: Live, application?: Application }} TabProps
 */

const APPLICATION_INTERVAL_MS = 30_000;

const TABS = [
  { name: 'activity', title: 'Activity', view: ActivityTab },
  { name: 'logs', title: 'Logs', view: LogsTab },
  { name: 'call', title: 'Call', view: CallTab },
  { name: 'versions', title: 'Versions', view: VersionsTab },
  { name: 'subscriptions', title: 'Subscriptions', view: SubscriptionsTab },
  { name: 'settings', title: 'Settings', view: SettingsTab },
];

/** @param {Route} route */
export function FunctionPage(route) {
  const { space, id } = route;
  const path = spacePath(space, 'functions', id);
  const live = useLive(spacePath(space), { functionId: id, withHistory: true });
  /** @type {Resource<Api['Function']>} */
  const resource = useResource(path);
  const { data: record, reload } = resource;
  const { data: applications } = useCombined(
    [space, id],
    (signal) => readApplications(space, signal, (view) => hasFunction(view, id)),
    APPLICATION_INTERVAL_MS,
  );
  const application = applications?.[0];
  const copies = record && expectedCopies(record, applications);
  const isWorker = copies !== undefined;
  const tabs = TABS.filter(({ name }) => name !== 'call' || !(isViewer(space) || isWorker));
  const tab = tabs.find(({ name }) => name === route.tab) ?? tabs[0];
  const links = tabs.map(
    ({ name, title }) => html`
      <a href=${pageUrl(space, ['functions', id, name])} aria-current=${name === tab.name ? 'page' : undefined}
        onClick=${reload}>${title}</a>
    `,
  );
  const about =
    record &&
    html`<${FunctionBadges} state=${live.activity ? functionState(live.activity.functions[0], copies) : 'unknown'} isPaused=${Boolean(record.pausedAtMs)} /> ${record.durable && 'durable '}${record.type}${isWorker && ' worker'} · ${plain(describeSource(record), 100)}`;
  const actions =
    record &&
    html`
      <${RestartButton} name=${id} path=${path} />
      ${!isWorker && html`<${PauseButton} ...${{ id, path, reload }} isPaused=${Boolean(record.pausedAtMs)} />`}
    `;
  return html`
    <${Page} title=${id} about=${about} actions=${actions} live=${live}>
      <${Pending} resource=${resource} />
      ${record?.pausedAtMs && html`<p class="notice warn">Paused since <${Time} at=${record.pausedAtMs} />. Events, jobs and workflows are queued until you resume the function.</p>`}
      ${application && html`<p>Part of the application <${ApplicationLink} ...${application} />, release ${application.release}. To roll back, open the application.</p>`}
      ${
        record &&
        html`
        <nav class="tabs" aria-label="Function">${links}</nav>
        <${tab.view} ...${{ ...route, path, record, reload, live, application }} />
      `
      }
    <//>
  `;
}
