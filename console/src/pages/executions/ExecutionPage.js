import { Badge } from '../../components/Badge.js';
import { Card } from '../../components/Card.js';
import { ErrorText } from '../../components/ErrorText.js';
import { Facts } from '../../components/Facts.js';
import { FunctionLink } from '../../components/FunctionLink.js';
import { Page } from '../../components/Page.js';
import { Payload } from '../../components/Payload.js';
import { Pending } from '../../components/Pending.js';
import { Time } from '../../components/Time.js';
import { executionState, hasEnded, hasFailed, isInBackoff, lastError } from '../../lib/executions.js';
import { formatJson } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { spacePath } from '../../lib/paths.js';
import { useResource } from '../../lib/resource.js';
import { Logs } from '../function/Logs.js';
import { InvocationLogs } from '../logs/InvocationLogs.js';
import { AttemptTable } from './AttemptTable.js';
import { ContentCard } from './ContentCard.js';
import { ExecutionActions } from './ExecutionActions.js';
import { ExecutionLink } from './ExecutionLink.js';
import { Timeline } from './Timeline.js';

const INTERVAL_MS = 2000;

/** @param {Route} route */
export function ExecutionPage({ space, id, query }) {
  /** @type {Resource<Api['ExecutionDetail']>} */
  const resource = useResource(spacePath(space, 'executions', id), INTERVAL_MS, hasEnded);
  const { data: execution, reload } = resource;
  const actions = execution && html`<${ExecutionActions} execution=${execution} onChanged=${reload} />`;
  return html`
    <${Page} title="Execution" about=${id} actions=${actions}>
      <${Pending} resource=${resource} />
      ${execution && html`<${Details} execution=${execution} after=${query.after} />`}
    <//>
  `;
}

/** @param {{ execution: Api['ExecutionDetail'], after?: string }} props */
function Details({ execution, after }) {
  const { space, id, functionId, payload, result, retryOf, retriedAs, workflow } = execution;
  const error = lastError(execution);
  const nextAttemptAtMs = isInBackoff(execution) ? execution.attempts.at(-1)?.nextAttemptAtMs : undefined;
  const facts = {
    Status: html`<span aria-live="polite"><${Badge} state=${executionState(execution)} /></span>`,
    Function: html`<${FunctionLink} space=${space} functionId=${functionId} />`,
    Workflow: workflow?.name,
    Group: execution.group,
    Version: workflow && (workflow.version ?? '$LATEST'),
    'Move to latest code': workflow?.isMoving ? 'compatibility check pending' : workflow?.moveError,
    Reason: error?.code,
    Message: error && html`<${ErrorText} text=${error.message} />`,
    [workflow ? 'Invocations' : 'Attempts']: execution.attemptsMade,
    Accepted: html`<${Time} at=${execution.acceptedAtMs} />`,
    'Earliest start': execution.notBeforeMs && html`<${Time} at=${execution.notBeforeMs} />`,
    'Next attempt': nextAttemptAtMs && html`<${Time} at=${nextAttemptAtMs} />`,
    Finished: execution.endedAtMs && html`<${Time} at=${execution.endedAtMs} />`,
    'Retry of': retryOf && html`<${ExecutionLink} space=${space} id=${retryOf} />`,
    'Retried as': retriedAs && html`<${ExecutionLink} space=${space} id=${retriedAs} />`,
  };
  const isPayloadMissing = !workflow && hasFailed(execution) && !payload && !retriedAs;
  const logs = hasEnded(execution)
    ? html`<${InvocationLogs} space=${space} functionId=${functionId} invocation=${id} />`
    : html`<${Logs} space=${space} path=${spacePath(space, 'functions', functionId)} invocation=${id} />`;
  return html`
    <${Card}><${Facts} facts=${facts} /><//>
    ${execution.status === 'queued' && html`<${PauseNotice} space=${space} functionId=${functionId} />`}
    ${execution.progressAtMs && html`<${Progress} execution=${execution} />`}
    ${isPayloadMissing && html`<p class="notice warn">The payload is not stored. You can retry the execution if the queue still has it.</p>`}
    ${workflow?.detailsRemoved && html`<p class="notice warn">The payload, the operations and any large result were deleted to free up storage.</p>`}
    ${payload && html`<${ContentCard} title="Payload" content=${payload} />`}
    ${result && html`<${ContentCard} title="Result" content=${result} />`}
    ${!result && error?.answer && html`<${Card} title="Last response"><${Payload} text=${error.answer} /><//>`}
    ${workflow && !workflow.detailsRemoved && html`<${Timeline} execution=${execution} after=${after} />`}
    ${!workflow && html`<${AttemptTable} execution=${execution} />${logs}`}
  `;
}

/** @param {{ space: string, functionId: string }} props */
function PauseNotice({ space, functionId }) {
  /** @type {Resource<Api['Function']>} */
  const { data: record } = useResource(spacePath(space, 'functions', functionId), INTERVAL_MS);
  return record?.pausedAtMs && html`<p class="notice warn">This execution waits, because its function is paused.</p>`;
}

/** @param {{ execution: Api['ExecutionDetail'] }} props */
function Progress({ execution: { progress, progressAtMs } }) {
  return html`
    <${Card} title="Progress">
      <p class="muted">Reported at <${Time} at=${progressAtMs} /></p>
      <${Payload} text=${formatJson(progress ?? null)} />
    <//>
  `;
}
