import { request } from '../lib/api.js';
import { formatCount } from '../lib/format.js';
import { html } from '../lib/html.js';
import { DialogButton } from './DialogButton.js';

const WAITING = 'Waiting for the new instances to start.';

/**
 * Replaces the running instances of a function or an application.
 * @param {{ name: string, path: string }} props
 */
export function RestartButton({ name, path }) {
  /** @type {Submit} */
  async function restart(_fields, stopped) {
    /** @type {Api['Restarted']} */
    const { functions } = await request('POST', `${path}/restart`, undefined, {}, stopped);
    const count = functions.reduce((sum, { instances }) => sum + instances, 0);
    return count ? `Restarted ${formatCount(count, 'instance')} of ${name}.` : `${name} has no instance to restart.`;
  }

  return html`
    <${DialogButton} label="Restart" title="Restart ${name}" once waiting=${WAITING} onSubmit=${restart}>
      <p>New instances start with the same settings. The old ones serve until those are ready, and stay if they fail.</p>
      <p>Functions with volumes, and workers with one instance, stop first.</p>
    <//>
  `;
}
