import { Page } from '../../components/Page.js';
import { Pending } from '../../components/Pending.js';
import { html } from '../../lib/html.js';
import { spacePath } from '../../lib/paths.js';
import { useResource } from '../../lib/resource.js';
import { Addresses } from './Addresses.js';
import { ApplicationFunctions } from './ApplicationFunctions.js';
import { ApplicationState } from './ApplicationState.js';
import { Releases } from './Releases.js';

const INTERVAL_MS = 2000;

/** @param {Route} route */
export function ApplicationPage({ space, id }) {
  /** @type {Resource<Api['ApplicationView']>} */
  const resource = useResource(spacePath(space, 'applications', id), INTERVAL_MS);
  const { data: application, reload } = resource;
  const about = application && html`<span aria-live="polite"><${ApplicationState} application=${application} /></span>`;
  return html`
    <${Page} title=${id} about=${about}>
      <${Pending} resource=${resource} />
      ${
        application &&
        html`
        <${Addresses} key=${application.release} application=${application} />
        <${ApplicationFunctions} application=${application} />
        <${Releases} application=${application} onChanged=${reload} />
      `
      }
    <//>
  `;
}
