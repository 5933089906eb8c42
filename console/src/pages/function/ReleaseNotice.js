import { ApplicationLink } from '../../components/ApplicationLink.js';
import { html } from '../../lib/html.js';

/**
 * Says that a change by hand misses the application's site.
 * @param {{ application?: Application }} props
 */
export function ReleaseNotice({ application }) {
  if (!application) return null;
  return html`
    <p class="notice warn">
      This change does not affect live traffic: the application <${ApplicationLink} ...${application} /> keeps running its release ${application.release}. Change hearth.toml and run <code>hearth up</code>, or roll the application back.
    </p>
  `;
}
