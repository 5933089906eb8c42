import { Badge } from '../../components/Badge.js';
import { Bar } from '../../components/Bar.js';
import { ErrorText } from '../../components/ErrorText.js';
import { Facts } from '../../components/Facts.js';
import { Payload } from '../../components/Payload.js';
import { Time } from '../../components/Time.js';
import { hasEnded } from '../../lib/executions.js';
import { formatDuration, indentJson, plain } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { useState } from '../../vendor/hooks.js';
import { CallbackActions } from './CallbackActions.js';
import { ExecutionLink } from './ExecutionLink.js';
import { InvocationTable } from './InvocationTable.js';

/** @typedef {Api['TimelineOperation'] & { children: Branch[], depth: number }} Branch */
/** @typedef {{ execution: Api['Execution'], startMs: number, endMs: number, onChanged: () => void }} Shared */

/** Deeper contexts are not indented further, so that their names keep some room. */
const INDENTS_MAX = 5;

/** @type {Fields} */
const DUE = { WAIT: 'ends at', STEP: 'next attempt at', CALLBACK: 'times out at' };

/**
 * Operations within their contexts. The bars share one scale, from the first start to the last end among them.
 * @param {{ execution: Api['Execution'], operations: Api['TimelineOperation'][], onChanged: () => void }} props
 */
export function Operations({ execution, operations, onChanged }) {
  const shown = operations.filter(({ type }) => type !== 'EXECUTION');
  if (shown.length === 0) return html`<p class="muted">No operation has started.</p>`;
  const nowMs = execution.endedAtMs ?? Date.now();
  const startMs = Math.min(...shown.map(({ startedAtMs }) => startedAtMs));
  const endMs = Math.max(...shown.map(({ startedAtMs, endedAtMs }) => Math.max(startedAtMs, endedAtMs ?? nowMs)));
  const items = listItems(nest(shown), { execution, startMs, endMs, onChanged });
  return html`<ol class="operations" aria-label="Operations">${items}</ol>`;
}

/**
 * @param {Branch[]} branches
 * @param {Shared} shared
 */
const listItems = (branches, shared) =>
  branches.map(
    // A discarded operation has the ID of its successor.
    (branch) => html`<${Operation} key="${branch.id}/${branch.startedAtMs}" operation=${branch} shared=${shared} />`,
  );

/** @param {{ operation: Branch, shared: Shared }} props */
function Operation({ operation, shared }) {
  const { execution, startMs, endMs, onChanged } = shared;
  const { type, status, startedAtMs, endedAtMs, dueAtMs, error, children, depth } = operation;
  const [isExpanded, setExpanded] = useState(false);
  const isActive = !hasEnded(execution) && !operation.discarded && ['STARTED', 'PENDING', 'READY'].includes(status);
  const durationMs = (endedAtMs ?? endMs) - startedAtMs;
  const scaleMs = Math.max(endMs - startMs, 1);
  const kind = operation.subType ?? inWords(type);
  const name = plain(operation.name || kind, 100);
  const attempts = operation.attempts?.at(-1)?.number ?? 0;
  const notes = [
    plain(kind, 100),
    operation.discarded && 'discarded by a resume',
    attempts > 1 && `${attempts} attempts`,
    operation.parentId && depth === 0 && 'parent context is on an earlier page',
  ];
  const due = isActive && dueAtMs && html` · ${DUE[type] ?? 'due at'} <${Time} at=${dueAtMs} />`;
  const callback = isActive && operation.callbackId;
  const indent = { paddingLeft: `${Math.min(depth, INDENTS_MAX)}rem` };
  return html`
    <li>
      <div class="operation">
        <div style=${indent}>
          <button class="expander" aria-expanded=${isExpanded} onClick=${() => setExpanded(!isExpanded)}>${name}</button>
          <small>${notes.filter(Boolean).join(' · ')}${due}</small>
        </div>
        <span><${Badge} state=${isActive && isWaiting(operation) ? 'waiting' : inWords(status)} /></span>
        <${Time} at=${startedAtMs} />
        <${Bar} share=${durationMs / scaleMs} offset=${Math.min((startedAtMs - startMs) / scaleMs, 0.98)} />
        <span class="duration">${formatDuration(durationMs)}</span>
        ${error && !isExpanded && html`<div class="below bad" style=${indent}><${ErrorText} text=${error} /></div>`}
        ${
          callback &&
          html`
          <div class="below row" style=${indent} data-changes="yes">
            <${CallbackActions} space=${execution.space} id=${callback} name=${name} onChanged=${onChanged} />
          </div>
        `
        }
        ${isExpanded && html`<div class="below stack" style=${indent}><${Details} execution=${execution} operation=${operation} /></div>`}
      </div>
      ${children.length > 0 && html`<ol>${listItems(children, shared)}</ol>`}
    </li>
  `;
}

/** @param {{ execution: Api['Execution'], operation: Branch }} props */
function Details({ execution, operation }) {
  const { result, truncated, endedAtMs, attempts = [] } = operation;
  const facts = {
    Started: html`<${Time} at=${operation.startedAtMs} />`,
    Finished: endedAtMs && html`<${Time} at=${endedAtMs} />`,
    Function: operation.function,
    Execution: operation.execution && html`<${ExecutionLink} space=${execution.space} id=${operation.execution} />`,
    'Callback ID': operation.callbackId,
    Error: operation.error && html`<${ErrorText} text=${operation.error} />`,
    Result: result ? shownResult(result, truncated) : null,
  };
  return html`
    <${Facts} facts=${facts} />
    ${
      attempts.length > 0 &&
      html`
      <small>An attempt's logs cover the whole invocation, which may include other steps.</small>
      <${InvocationTable} label="Attempts" execution=${execution} rows=${[...attempts].reverse()} />
    `
    }
  `;
}

/**
 * @param {string} result
 * @param {boolean} [isCut] whether the API has sent only its beginning
 */
const shownResult = (result, isCut) =>
  isCut
    ? html`<pre>${plain(result, result.length)}</pre><small>Lambda's GetDurableExecutionHistory returns the rest.</small>`
    : html`<${Payload} text=${indentJson(result)} />`;

/**
 * Puts each operation into its context. One whose context is on an earlier page stays at the top.
 * @param {Api['TimelineOperation'][]} operations in the order of their starts
 */
function nest(operations) {
  /** @type {Map<unknown, Branch>} */
  const byId = new Map();
  /** @type {Branch[]} */
  const roots = [];
  for (const operation of operations) {
    const parent = byId.get(operation.parentId);
    const branch = { ...operation, children: [], depth: parent ? parent.depth + 1 : 0 };
    (parent?.children ?? roots).push(branch);
    byId.set(operation.id, branch);
  }
  return roots;
}

/** @param {Branch} operation */
const isWaiting = ({ type, subType, status }) =>
  status === 'PENDING' || type === 'WAIT' || type === 'CALLBACK' || subType === 'WaitForCallback';

/** @param {string} constant such as `TIMED_OUT` */
const inWords = (constant) => constant.toLowerCase().replaceAll('_', ' ');
