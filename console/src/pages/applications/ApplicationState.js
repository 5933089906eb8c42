import { Badge } from '../../components/Badge.js';
import { html } from '../../lib/html.js';

/**
 * The release in service, and the one that is being checked.
 * @param {{ application: Api['ApplicationView'] }} props
 */
export function ApplicationState({ application: { release, deploying } }) {
  return html`
    <span class="row">
      ${release ? html`<span><${Badge} state="live" /> release ${release}</span>` : 'No release is in service'}
      ${deploying && html`<span><${Badge} state="checking" /> release ${deploying}</span>`}
    </span>
  `;
}
