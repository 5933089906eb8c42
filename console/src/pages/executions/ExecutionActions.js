import { DialogButton } from '../../components/DialogButton.js';
import { request } from '../../lib/api.js';
import { executionState, hasEnded, hasFailed, isInBackoff } from '../../lib/executions.js';
import { html } from '../../lib/html.js';
import { pageUrl, spacePath } from '../../lib/paths.js';
import { LatestNotice, ResumeChoices, resumeOptions } from './ResumeChoices.js';

/**
 * Cancels an execution that has not ended, retries a job, or resumes a workflow.
 * @param {{ execution: Api['ExecutionDetail'], onChanged: () => void }} props
 */
export function ExecutionActions({ execution, onChanged }) {
  const { space, id, workflow } = execution;
  const path = spacePath(space, 'executions', id);

  async function cancel() {
    const { status } = await request('DELETE', path);
    onChanged();
    if (status === 'running') return 'The execution is stopping.';
    return workflow ? 'Stopped the workflow.' : 'Cancelled the execution.';
  }

  async function retry() {
    /** @type {Api['Accepted']} */
    const accepted = await request('POST', `${path}/retry`);
    location.assign(pageUrl(space, ['executions', accepted.execution]));
    return 'Queued again, as a new execution.';
  }

  async function retryNow() {
    await request('POST', `${path}/retry`);
    onChanged();
    return 'The next attempt is due now.';
  }

  /** @param {Fields} fields */
  async function resume(fields) {
    /** @type {Api['Execution']} */
    const resumed = await request('POST', `${path}/resume`, resumeOptions(fields));
    onChanged();
    if (resumed.workflow?.isMoving) return 'The workflow is waiting for a compatibility check with the latest code.';
    return fields.latest ? 'The workflow continues with the latest code.' : 'The workflow continues.';
  }

  // The keys keep an open dialog from turning into another one when the execution fails meanwhile.
  if (workflow && hasFailed(execution)) {
    return html`
      <${DialogButton} key="resume" label="Resume" title="Resume this workflow" tone="primary" onSubmit=${resume}>
        <${ResumeChoices} />
      <//>
    `;
  }
  if (workflow) {
    if (hasEnded(execution)) return null;
    const move = html`
      <${DialogButton} key="move" label="Move to latest code" onSubmit=${resume}><${LatestNotice} /><//>
    `;
    return html`
      ${executionState(execution) === 'waiting' && move}
      <${DialogButton} key="stop" label="Stop workflow" tone="danger" onSubmit=${cancel}>
        <p>The workflow stops immediately and cannot be resumed. Completed steps are not undone.</p>
      <//>
    `;
  }
  if (!hasEnded(execution)) {
    const wake = html`
      <${DialogButton} key="wake" label="Retry now" tone="primary" onSubmit=${retryNow}>
        <p>The next attempt starts without waiting for the backoff, and counts towards the limit of attempts.</p>
      <//>
    `;
    return html`
      ${isInBackoff(execution) && wake}
      <${DialogButton} key="cancel" label="Cancel execution" tone="danger" onSubmit=${cancel}>
        <p>The execution is cancelled, and cannot be retried. If it is running, its handler is stopped.</p>
      <//>
    `;
  }
  if (!hasFailed(execution) || execution.retriedAs) return null;
  return html`
    <${DialogButton} key="retry" label="Retry" title="Retry this execution" tone="primary" onSubmit=${retry}>
      <p>The job runs again with the same payload, as a new execution. Fix the cause first.</p>
    <//>
  `;
}
