import { DialogButton } from '../../components/DialogButton.js';
import { request } from '../../lib/api.js';
import { html } from '../../lib/html.js';

/**
 * Pauses the background work of a function, or resumes it.
 * @param {{ id: string, path: string, isPaused: boolean, reload: () => void }} props
 */
export function PauseButton({ id, path, isPaused, reload }) {
  /** @param {'pause' | 'resume'} action */
  async function change(action) {
    await request('POST', `${path}/${action}`);
    reload();
    return `${id} is ${action}d.`;
  }

  // The keys keep an open dialog from turning into its opposite when someone else makes the same change.
  return isPaused
    ? html`
      <${DialogButton} key="resume" label="Resume function" title="Resume ${id}" tone="primary" onSubmit=${() => change('resume')}>
        <p>Queued work starts immediately, oldest first.</p>
      <//>
    `
    : html`<${DialogButton} key="pause" label="Pause function" title="Pause ${id}" path=${path} view=${describePause} onSubmit=${() => change('pause')} />`;
}

/** @param {Api['Function']} record */
function describePause({ functionId, space, durable }) {
  const command = `hearth execution resume --all --function ${functionId} --latest --status waiting --space ${space}`;
  const codeWarning = html`
    <p>Waiting workflows keep their code, including any accepted during the pause. To move them to a fix, run <code>${command}</code> before you resume the function.</p>
  `;
  return html`
    <p>Its events, jobs and workflows are still accepted, and wait without using an attempt. This applies to all its versions.</p>
    <p>${durable ? 'Synchronous calls wait too. The timeouts of workflows and callbacks keep running.' : 'Synchronous calls are not affected.'}</p>
    ${durable && codeWarning}
  `;
}
