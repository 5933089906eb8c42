import { Page } from '../../components/Page.js';
import { Pending } from '../../components/Pending.js';
import { RestartButton } from '../../components/RestartButton.js';
import { completeApplications } from '../../lib/applications.js';
import { functionsOf } from '../../lib/health.js';
import { html } from '../../lib/html.js';
import { currentActivity, useLive } from '../../lib/live.js';
import { spacePath } from '../../lib/paths.js';
import { readBody, useCombined, useResource } from '../../lib/resource.js';
import { useLayoutEffect } from '../../vendor/hooks.js';
import { Problems } from '../overview/Problems.js';
import { functionProblem, releaseProblem } from '../overview/application-problems.js';
import { Addresses } from './Addresses.js';
import { ApplicationFunctions } from './ApplicationFunctions.js';
import { ApplicationState } from './ApplicationState.js';
import { ApplicationTraffic } from './ApplicationTraffic.js';
import { Releases } from './Releases.js';

const INTERVAL_MS = 2000;
const DETAILS_INTERVAL_MS = 15_000;
const DEPLOYING_INTERVAL_MS = 1000;

/** @param {Route} route */
export function ApplicationPage({ space, id }) {
  const live = useLive(spacePath(space));
  const activity = currentActivity(live);
  const { application, resource, reload } = useApplication(space, id);
  const about =
    application &&
    html`<span aria-live="polite"><${ApplicationState} application=${application} activity=${activity} /></span>`;
  const functions = application && activity ? functionsOf(application, activity) : [];
  const problems = [
    ...functions.flatMap((row) => functionProblem(space, row) ?? []),
    ...[application && releaseProblem(space, application)].flatMap((problem) => problem ?? []),
  ];
  const path = spacePath(space, 'applications', id);
  const actions = application?.release && html`<${RestartButton} name=${id} path=${path} />`;
  return html`
    <${Page} title=${id} about=${about} actions=${actions} live=${live}>
      <${Pending} resource=${resource} />
      ${
        application &&
        html`
        <${Problems} problems=${problems} />
        <${ApplicationTraffic} application=${application} live=${live} />
        <${ApplicationFunctions} application=${application} activity=${activity} />
        <${Addresses} key=${application.release} application=${application} />
        <${Releases} application=${application} onChanged=${reload} />
      `
      }
    <//>
  `;
}

/**
 * Reads the application often, and its releases and workers when it changes.
 * @param {string} space
 * @param {string} name
 */
function useApplication(space, name) {
  const path = spacePath(space, 'applications', name);
  /** @type {Resource<Api['ApplicationView']>} */
  const view = useResource(path, INTERVAL_MS);
  const { release, deploying } = view.data ?? {};
  const details = useCombined(
    [path],
    async (signal) => completeApplications(space, [await readBody(path, signal)], signal),
    deploying ? DEPLOYING_INTERVAL_MS : DETAILS_INTERVAL_MS,
  );
  // A release can begin and end between two requests for the application.
  useLayoutEffect(() => void (details.data?.[0] && details.reload()), [release, deploying]);

  function reload() {
    view.reload();
    details.reload();
  }

  const application = details.data?.[0];
  return { application, reload, resource: { data: application, error: view.error ?? details.error, reload } };
}
