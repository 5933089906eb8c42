import { Bar } from '../../components/Bar.js';
import { DialogButton } from '../../components/DialogButton.js';
import { ErrorNotice } from '../../components/ErrorNotice.js';
import { executionState } from '../../lib/executions.js';
import { formatCount, plain } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { spacePath } from '../../lib/paths.js';
import { useState } from '../../vendor/hooks.js';
import { ExecutionLink } from './ExecutionLink.js';
import { cancelGroups, countGroupedEvents, findMatching, sendAll } from './bulk.js';

/**
 * @typedef {object} Action
 * @property {string} label
 * @property {string} noun what it applies to
 * @property {string} done such as `cancelled`
 * @property {string[]} statuses
 * @property {boolean} [needsStatus] whether it is offered only if the filter names the status
 * @property {boolean} [isCancel] whether it loses work, so that the user has to type the count
 * @property {(execution: Api['Execution']) => boolean} applies
 * @property {(path: string, fields: Fields) => Promise<Partial<Api['Execution']>>} send
 * @property {() => Children} view its consequences and options
 */

/**
 * @typedef {object} Selection
 * @property {string[]} [ids] those that are still to be changed
 * @property {number} [events] how many events in groups are cancelled with them
 * @property {number} [delayed] how many of the executions are not due yet
 * @property {number} [untilMs] the cut-off of the count, if work in groups is cancelled
 * @property {number} [sent] while requests are sent, how many have an answer
 * @property {import('./bulk.js').Tally['refused']} [refused]
 * @property {unknown} [error] why they could not be counted
 */

const REFUSALS_SHOWN = 5;

/**
 * Counts the matching executions when it opens, and changes exactly those.
 * @param {{ action: Action, space: string, filter: Fields, onChanged: () => void }} props
 */
export function BulkDialog({ action, space, filter, onChanged }) {
  const [{ ids, events = 0, delayed, untilMs, sent, refused = [], error }, setSelection] = useState(
    /** @type {Selection} */ ({}),
  );
  // Events in groups count as queued.
  const cancelsGroups = action.isCancel && (!filter.status || filter.status === 'queued');

  /** @param {AbortSignal} closed */
  async function count(closed) {
    setSelection({});
    const statuses = filter.status ? [filter.status] : action.statuses;
    try {
      const inGroups = cancelsGroups ? await countGroupedEvents(space, filter.function, closed) : undefined;
      /** @param {Api['Execution']} execution */
      const applies = (execution) =>
        action.applies(execution) && execution.acceptedAtMs <= (inGroups?.untilMs ?? Infinity);
      const found = await findMatching(space, { functionId: filter.function, statuses, applies }, closed);
      const ids = found.map(({ id }) => id);
      // Oldest first, each cancellation would let the next selected execution start.
      if (action.isCancel) ids.reverse();
      const delayed = found.filter((execution) => executionState(execution) === 'delayed').length;
      if (!closed.aborted) setSelection({ ids, delayed, ...inGroups });
    } catch (error) {
      if (!closed.aborted) setSelection({ error });
    }
  }

  /** @type {Submit} */
  async function change(fields, stopped) {
    if (!ids) throw new Error('The executions have not been counted yet. Nothing was changed.');
    if (ids.length + events === 0) throw new Error(`No ${action.noun} is selected. Nothing was changed.`);
    if (action.isCancel && fields.typed.replace(/[,\s]/g, '') !== String(ids.length + events))
      throw new Error(`The number does not match ${formatCount(ids.length + events)}. Nothing was cancelled.`);
    /** @param {Selection} next */
    const show = (next) => setSelection({ ids, untilMs, ...next });
    let moving = 0;
    let stopping = 0;
    const selection = { function: filter.function || undefined, keepRunning: Boolean(filter.status) };
    const inGroups = untilMs ? await cancelGroups(space, { ...selection, untilMs }, stopped) : undefined;
    /** @param {string} id */
    async function send(id) {
      const { workflow, status } = await action.send(spacePath(space, 'executions', id), fields);
      if (workflow?.isMoving) moving++;
      if (action.isCancel && status === 'running') stopping++;
    }
    const others = ids.filter((id) => !inGroups?.executions.has(id));
    const tally = await sendAll(others, send, stopped, (sent) => show({ sent: ids.length - others.length + sent }));
    onChanged();
    const changed = tally.done.size - moving + (inGroups?.executions.size ?? 0);
    const summary = [
      `${formatCount(changed)} of ${formatCount(ids.length, action.noun)} ${action.done}.`,
      (events || inGroups?.events) &&
        `${formatCount(inGroups?.events ?? 0)} of ${formatCount(events, 'event')} cancelled.`,
      stopping && `Still stopping: ${formatCount(stopping)}.`,
      moving && `Waiting for a compatibility check with the latest code: ${formatCount(moving)}.`,
    ]
      .filter(Boolean)
      .join(' ');
    if (stopped.aborted) return `Stopped. ${summary}`;
    if (tally.done.size === others.length) return summary;
    // A cancellation is refused only after the end.
    if (action.isCancel && !tally.error) return `${summary} The others had already finished.`;
    show({ ids: others.filter((id) => !tally.done.has(id)), refused: tally.refused });
    throw new Error(`${summary} ${tally.error?.message ?? `${formatCount(tally.refused.length)} rejected.`}`);
  }

  const scope = filter.function ? `function ${plain(filter.function)}` : `space ${plain(space)}`;
  const andEvents = events
    ? ` and ${formatCount(events, 'event')} in groups, ${formatCount((ids?.length ?? 0) + events)} in total,`
    : '';
  const selected = ids
    ? `${formatCount(ids.length, action.noun)}${andEvents} of ${scope} selected.${delayed ? ` Delayed jobs among them: ${formatCount(delayed)}.` : ''}`
    : !error && 'Counting…';
  const progress =
    ids && sent !== undefined && html`<${Bar} share=${sent / (ids.length || 1)} /><p>${formatCount(sent)} done.</p>`;
  const refusals = refused
    .slice(0, REFUSALS_SHOWN)
    .map(({ id, message }) => html`<p key=${id}><${ExecutionLink} space=${space} id=${id} />: ${plain(message)}</p>`);
  const tone = action.isCancel ? 'danger' : undefined;
  return html`
    <${DialogButton} label=${action.label} tone=${tone} waiting="Your browser sends the requests, so keep this page open." onOpen=${count} onSubmit=${change}>
      <p role="status"><strong>${selected}</strong></p>
      <${ErrorNotice} error=${error} />
      <${action.view} />
      ${progress}
      ${refusals}
    <//>
  `;
}
