// Joins the stored lines with the stored calls. A node runs one search for a space at a time, so these run in turn.

import { spacePath, withQuery } from '../../lib/paths.js';
import { readBody, readChecked } from '../../lib/resource.js';

/** The lines of one page. */
export const LINES_MAX = 300;
/** The calls that are searched one by one for a page. */
const LOOKUPS_MAX = 20;
const CALLS_MAX = 1000;
/** The clocks of nodes differ, and a line may be read after its call has ended. */
const MARGIN_MS = 5000;
/** A call is not found for a line that it writes later than this. */
const CALL_MS_MAX = 3_600_000;

/** @typedef {{ functionId?: string, invocation?: string, search?: string, sinceMs?: string, untilMs?: string }} Selection */
/**
 * `olderMs` is the time of the page's oldest record, if older ones match too.
 * @typedef {{ lines: LogLine[], missingNodes: string[], dropped: number, olderMs?: number, failedCalls?: number }} FoundLines
 */

/**
 * @param {string} space
 * @param {Selection} selection
 * @param {AbortSignal} signal
 * @returns {Promise<FoundLines>}
 */
export async function searchLines(space, { functionId, ...query }, signal) {
  const path = functionId ? spacePath(space, 'functions', functionId, 'logs') : spacePath(space, 'logs');
  const { data: lines, headers } = await readChecked(withQuery(path, { ...query, limit: LINES_MAX }), signal);
  return {
    lines,
    missingNodes: headers.get('x-hearth-missing-nodes')?.split(', ') ?? [],
    dropped: Number(headers.get('x-hearth-dropped')),
    olderMs: headers.has('x-hearth-truncated') ? lines[0]?.at_ms : undefined,
  };
}

/**
 * The lines of the newest calls that failed in a period.
 * @param {string} space
 * @param {Selection} selection
 * @param {AbortSignal} signal
 * @returns {Promise<FoundLines>}
 */
export async function searchFailedLines(space, { functionId, invocation, search, ...period }, signal) {
  const query = { ...period, function: functionId, search: invocation, status: 'failed', limit: LOOKUPS_MAX };
  /** @type {Api['CallList']} */
  const list = await readBody(withQuery(spacePath(space, 'calls'), query), signal);
  const missingNodes = new Set(list.missingNodes);
  let { dropped = 0 } = list;
  /** @type {LogLine[]} */
  const lines = [];
  const searched = new Set();
  for (const { functionId, invocationId, startedAtMs, durationUs } of list.calls.toReversed()) {
    const sinceMs = String(startedAtMs - MARGIN_MS);
    const untilMs = String(startedAtMs + Math.ceil(durationUs / 1000) + MARGIN_MS);
    const found = await searchLines(space, { functionId, invocation: invocationId, search, sinceMs, untilMs }, signal);
    // Calls that overlap on an instance share their lines.
    lines.push(
      ...found.lines.filter((line) => !line.invocations?.some((id) => id !== invocationId && searched.has(id))),
    );
    searched.add(invocationId);
    found.missingNodes.forEach((node) => missingNodes.add(node));
    dropped = Math.max(dropped, found.dropped);
  }
  return {
    lines: lines.sort((left, right) => left.at_ms - right.at_ms),
    missingNodes: [...missingNodes],
    dropped,
    olderMs: list.truncated ? list.calls.at(-1)?.startedAtMs : undefined,
    failedCalls: list.calls.length,
  };
}

/**
 * The calls that wrote some lines, by ID. It lacks calls that still run, and some if the lines are far apart.
 * @param {string} space
 * @param {LogLine[]} lines oldest first
 * @param {AbortSignal} signal
 */
export async function findCalls(space, lines, signal) {
  /** @type {Map<string, Api['FoundCall']>} */
  const calls = new Map();
  /**
   * @param {LogLine} first
   * @param {LogLine} last
   * @param {import('../../lib/paths.js').Query} query
   */
  async function add(first, last, query) {
    const period = { sinceMs: first.at_ms - CALL_MS_MAX, untilMs: last.at_ms + MARGIN_MS };
    /** @type {Api['CallList']} */
    const list = await readBody(withQuery(spacePath(space, 'calls'), { ...period, ...query }), signal);
    for (const call of list.calls) calls.set(call.invocationId, call);
  }

  const wanted = [...new Map(lines.flatMap((line) => line.invocations?.map((id) => [id, line]) ?? []))];
  if (wanted.length > 1) {
    const isOneFunction = lines.every((line) => line.function_id === lines[0].function_id);
    await add(lines[0], lines[lines.length - 1], {
      function: isOneFunction ? lines[0].function_id : '',
      limit: CALLS_MAX,
    });
  }
  for (const [id, line] of wanted.filter(([id]) => !calls.has(id)).slice(-LOOKUPS_MAX)) {
    await add(line, line, { function: line.function_id, search: id, limit: 1 });
  }
  return calls;
}
