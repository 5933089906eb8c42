// What the status of an execution allows.

/** @param {Api['Execution']} execution */
export const hasEnded = ({ status }) => !['accepted', 'queued', 'running'].includes(status);

/**
 * Whether it ended in a way that a retry can mend.
 * @param {Api['Execution']} execution
 */
export const hasFailed = ({ status }) => status === 'failed' || status === 'expired';

/**
 * Its status, or `waiting` for a workflow that holds no instance.
 * @param {Api['Execution']} execution
 */
export const executionState = ({ status, workflow }) =>
  status === 'running' && workflow?.isWaiting ? 'waiting' : status;
