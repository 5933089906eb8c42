import { DialogButton } from '../../components/DialogButton.js';
import { request } from '../../lib/api.js';
import { html } from '../../lib/html.js';

/**
 * Pauses the background work of a function, or resumes it.
 * @param {{ id: string, path: string, record: Api['Function'], reload: () => void }} props
 */
export function PauseButton({ id, path, record, reload }) {
  /** @param {'pause' | 'resume'} action */
  async function change(action) {
    await request('POST', `${path}/${action}`);
    reload();
    return `${id} is ${action}d.`;
  }

  if (record.pausedAtMs) {
    return html`
      <${DialogButton} label="Resume function" title="Resume ${id}" tone="primary" onSubmit=${() => change('resume')}>
        <p>Queued work starts immediately, oldest first.</p>
      <//>
    `;
  }
  const command = `hearth execution resume --all --function ${id} --latest --status waiting --space ${record.space}`;
  const codeWarning = html`
    <p>Waiting workflows keep their code, including any accepted during the pause. To move them to a fix, run <code>${command}</code> before you resume the function.</p>
  `;
  return html`
    <${DialogButton} label="Pause function" title="Pause ${id}" onSubmit=${() => change('pause')}>
      <p>Its events, jobs and workflows are still accepted, and wait without using an attempt. This applies to all its versions.</p>
      <p>${record.durable ? 'Synchronous calls wait too. The timeouts of workflows and callbacks keep running.' : 'Synchronous calls are not affected.'}</p>
      ${record.durable && codeWarning}
    <//>
  `;
}
