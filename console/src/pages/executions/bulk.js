// Finds the executions that match a filter, and sends a request for each.

import { ApiError, request } from '../../lib/api.js';
import { statusQuery } from '../../lib/executions.js';
import { spacePath, withQuery } from '../../lib/paths.js';
import { readBody } from '../../lib/resource.js';

/** @typedef {{ done: Set<string>, refused: { id: string, message: string }[], error?: Error }} Tally */

/** The most that the API allows. */
const PAGE_LEN = 1000;
/** A browser opens six connections to a node, and other tabs need some. */
const AT_ONCE = 4;

/**
 * All matching executions, oldest first, each once.
 * @param {string} space
 * @param {{ functionId?: string, statuses: string[], applies: (execution: Api['Execution']) => boolean }} filter
 * @param {AbortSignal} signal
 */
export async function findMatching(space, { functionId, statuses, applies }, signal) {
  /** @type {Map<string, Api['Execution']>} */
  const found = new Map();
  for (const status of statuses) {
    const query = { function: functionId, ...statusQuery(status), limit: PAGE_LEN };
    let after = '';
    do {
      /** @type {Api['Executions']} */
      const page = await readBody(withQuery(spacePath(space, 'executions'), { ...query, after }), signal);
      for (const execution of page.executions.filter(applies)) found.set(execution.id, execution);
      after = page.next ?? '';
    } while (after);
  }
  return [...found.values()].sort((left, right) => (left.id < right.id ? -1 : 1));
}

/**
 * Counts the events in the groups of a space, or of one function. `untilMs` is the node's time at which the count
 * began. Later work is neither counted nor cancelled.
 * @param {string} space
 * @param {string | undefined} functionId
 * @param {AbortSignal} signal
 */
export async function countGroupedEvents(space, functionId, signal) {
  const query = { function: functionId, limit: PAGE_LEN };
  let events = 0;
  let untilMs = 0;
  let after = '';
  do {
    /** @type {Api['GroupedEvents']} */
    const page = await readBody(withQuery(spacePath(space, 'groups', 'events'), { ...query, after }), signal);
    untilMs ||= page.atMs ?? 0;
    events += page.events.filter(({ acceptedAtMs }) => acceptedAtMs <= untilMs).length;
    after = page.next ?? '';
  } while (after);
  return { events, untilMs };
}

/**
 * Has the node cancel the work in groups, which keeps their next members from starting.
 * @param {string} space
 * @param {{ function?: string, keepRunning: boolean, untilMs: number }} selection
 * @param {AbortSignal} signal
 */
export async function cancelGroups(space, selection, signal) {
  const cancelled = { executions: /** @type {Set<string>} */ (new Set()), events: 0 };
  /** @type {string | undefined} */
  let after;
  do {
    /** @type {Api['GroupsCancelled']} */
    const part = await request('POST', spacePath(space, 'groups', 'cancel'), { ...selection, after });
    for (const id of part.executions) cancelled.executions.add(id);
    cancelled.events += part.events;
    after = part.next ?? undefined;
  } while (after && !signal.aborted);
  return cancelled;
}

/**
 * Goes on after an execution that is refused. Any other error, and the signal, stop it after the requests in flight.
 * @param {string[]} ids
 * @param {(id: string) => Promise<unknown>} send
 * @param {AbortSignal} signal
 * @param {(count: number) => void} onProgress
 */
export async function sendAll(ids, send, signal, onProgress) {
  /** @type {Tally} */
  const tally = { done: new Set(), refused: [] };
  let next = 0;
  async function work() {
    while (next < ids.length && !tally.error && !signal.aborted) {
      const id = ids[next++];
      try {
        await send(id);
        tally.done.add(id);
      } catch (error) {
        const isRefusal = error instanceof ApiError && [404, 409].includes(error.status);
        if (isRefusal) tally.refused.push({ id, message: error.message });
        else tally.error ??= /** @type {Error} */ (error);
      }
      onProgress(tally.done.size + tally.refused.length);
    }
  }
  await Promise.all(Array.from({ length: AT_ONCE }, work));
  return tally;
}
