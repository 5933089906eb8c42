import { Bar } from '../../components/Bar.js';
import { DialogButton } from '../../components/DialogButton.js';
import { ErrorNotice } from '../../components/ErrorNotice.js';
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
 * @property {AbortSignal} [closed]
 * @property {number} [sent] while requests are sent, how many have an answer
 * @property {import('./bulk.js').Tally['refused']} [refused]
 * @property {unknown} [error] why they could not be counted
 */

const REFUSALS_SHOWN = 5;

/**
 * Counts the matching executions when it opens, and changes exactly those. Closing it stops the requests.
 * @param {{ action: Action, space: string, filter: Fields, onChanged: () => void }} props
 */
export function BulkDialog({ action, space, filter, onChanged }) {
  const [{ ids, events = 0, closed, sent, refused = [], error }, setSelection] = useState(
    /** @type {Selection} */ ({}),
  );
  // Events in groups count as queued.
  const cancelsGroups = action.isCancel && (!filter.status || filter.status === 'queued');

  /** @param {AbortSignal} closed */
  async function count(closed) {
    setSelection({});
    const statuses = filter.status ? [filter.status] : action.statuses;
    const wanted = { functionId: filter.function, statuses, applies: action.applies };
    try {
      const ids = await findMatching(space, wanted, closed);
      // Oldest first, each cancellation would let the next selected execution start.
      if (action.isCancel) ids.reverse();
      const events = cancelsGroups ? await countGroupedEvents(space, filter.function, closed) : 0;
      if (!closed.aborted) setSelection({ ids, events, closed });
    } catch (error) {
      if (!closed.aborted) setSelection({ error });
    }
  }

  /** @param {Fields} fields */
  async function change(fields) {
    if (!ids || !closed) throw new Error('The executions are still being counted. Nothing was changed.');
    if (action.isCancel && fields.typed.replace(/[,\s]/g, '') !== String(ids.length + events))
      throw new Error(`The number does not match ${formatCount(ids.length + events)}. Nothing was cancelled.`);
    /** @param {Selection} next */
    const show = (next) => closed.aborted || setSelection({ ids, closed, ...next });
    let moving = 0;
    show({ sent: 0, events });
    const selection = { function: filter.function || undefined, keepRunning: Boolean(filter.status) };
    const inGroups = cancelsGroups ? await cancelGroups(space, selection, closed) : undefined;
    /** @param {string} id */
    async function send(id) {
      if (inGroups?.executions.has(id)) return;
      const { workflow } = await action.send(spacePath(space, 'executions', id), fields);
      if (workflow?.isMoving) moving++;
    }
    const tally = await sendAll(ids, send, closed, (sent) => show({ sent }));
    onChanged();
    const trials = moving ? ` Waiting for a compatibility check with the latest code: ${formatCount(moving)}.` : '';
    const others = inGroups?.events ? ` ${formatCount(inGroups.events, 'event')} cancelled.` : '';
    const summary = `${formatCount(tally.done.size - moving)} of ${formatCount(ids.length, action.noun)} ${action.done}.${others}${trials}`;
    if (closed.aborted || tally.done.size === ids.length) return summary;
    // A cancellation is refused only after the end.
    if (action.isCancel && !tally.error) return `${summary} The others had already finished.`;
    show({ ids: ids.filter((id) => !tally.done.has(id)), refused: tally.refused });
    throw new Error(`${summary} ${tally.error?.message ?? `${formatCount(tally.refused.length)} rejected.`}`);
  }

  const scope = filter.function ? `function ${plain(filter.function)}` : `space ${plain(space)}`;
  const andEvents = events
    ? ` and ${formatCount(events, 'event')} in groups, ${formatCount((ids?.length ?? 0) + events)} in total,`
    : '';
  const selected = ids
    ? `${formatCount(ids.length, action.noun)}${andEvents} of ${scope} selected.`
    : !error && 'Counting…';
  const progress =
    ids &&
    sent !== undefined &&
    html`<${Bar} share=${sent / (ids.length || 1)} /><p>${formatCount(sent)} done. Closing this dialog stops the rest.</p>`;
  const refusals = refused
    .slice(0, REFUSALS_SHOWN)
    .map(({ id, message }) => html`<p key=${id}><${ExecutionLink} space=${space} id=${id} />: ${plain(message)}</p>`);
  const tone = action.isCancel ? 'danger' : undefined;
  return html`
    <${DialogButton} label=${action.label} tone=${tone} onOpen=${count} onSubmit=${change}>
      <p role="status"><strong>${selected}</strong></p>
      <${ErrorNotice} error=${error} />
      <${action.view} />
      ${progress}
      ${refusals}
    <//>
  `;
}
