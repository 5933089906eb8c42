import { Badge } from '../../components/Badge.js';
import { applicationHealth } from '../../lib/health.js';
import { html } from '../../lib/html.js';

/**
 * The health, the release in service, and the one that is being checked.
 * @param {{ application: Application, activity?: Api['Activity'] }} props
 */
export function ApplicationState({ application, activity }) {
  const { release, deploying } = application;
  return html`
    <span class="row">
      <span><${Badge} state=${applicationHealth(application, activity).state} />${release && ` release ${release}`}</span>
      ${deploying && html`<span><${Badge} state="checking" /> release ${deploying}</span>`}
    </span>
  `;
}
