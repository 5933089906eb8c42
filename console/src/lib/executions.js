// What the status of an execution allows.

/**
 * A failed workflow that waits for the trial of other code has not ended.
 * @param {Api['Execution']} execution
 */
export const hasEnded = ({ status, workflow }) =>
  !['accepted', 'queued', 'running'].includes(status) && !workflow?.isMoving;

/**
 * Whether it ended in a way that a retry can mend.
 * @param {Api['Execution']} execution
 */
export const hasFailed = ({ status }) => status === 'failed' || status === 'expired';

/**
 * Its status, or a more exact one: a workflow that holds no instance is `waiting`, a job whose first attempt is not
 * due is `delayed`, and a cancelled job that still runs is `stopping`.
 * @param {Api['Execution']} execution
 */
export function executionState({ status, workflow, attemptsMade, notBeforeMs, cancelRequestedAtMs }) {
  if (status === 'queued' && !attemptsMade && (notBeforeMs ?? 0) > Date.now()) return 'delayed';
  if (status === 'running' && cancelRequestedAtMs) return 'stopping';
  return status === 'running' && workflow?.isWaiting ? 'waiting' : status;
}

/**
 * The query parameters for a status of the filter.
 * @param {string} [status]
 */
export const statusQuery = (status) => (status === 'delayed' ? { status: 'queued', delayed: 'true' } : { status });

/**
 * Whether it is waiting to be retried after a failed attempt.
 * @param {Api['Execution']} execution
 */
export const isInBackoff = ({ status, attempts }) => status === 'queued' && Boolean(attempts.at(-1)?.error);

/**
 * Why it did not succeed or, while it is being retried, why its latest attempt failed.
 * @param {Api['Execution']} execution
 */
export const lastError = (execution) =>
  execution.error ?? (hasEnded(execution) ? undefined : execution.attempts.flatMap(({ error }) => error ?? []).at(-1));
