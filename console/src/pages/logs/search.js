// Joins the stored lines with the stored calls. A node runs one search for a space at a time, so these run in turn.

import { spacePath, withQuery } from '../../lib/paths.js';
import { readBody, readChecked } from '../../lib/resource.js';

/** The lines of one page, and of one request of a download. */
const LINES_MAX = 300;
const DOWNLOAD_PAGE_LEN = 10_000;
/** A download is held in memory. */
const DOWNLOAD_LINES_MAX = 500_000;
/** The calls that are searched one by one for a page. If they have no matching line, it goes on up to the second limit. */
const LOOKUPS_MAX = 20;
const FRUITLESS_LOOKUPS_MAX = 200;
const CALLS_MAX = 1000;
/** The clocks of nodes differ, and a line may be read after its call has ended. */
const MARGIN_MS = 5000;
/** A call is not found for a line that it writes later than this. */
const CALL_MS_MAX = 3_600_000;

/**
 * `after` is the cursor of the page. With `isDownload`, a search returns all pages.
 * @typedef {{ functionId?: string, invocation?: string, search?: string, sinceMs?: string, untilMs?: string, after?: string, isDownload?: boolean }} Selection
 */
/**
 * `next` is the cursor of the older lines, if there are any. `isCut` says that the first lines of a failed call are left out.
 * @typedef {{ lines: LogLine[], missingNodes: string[], dropped: number, next?: string, failedCalls?: number, isCut?: boolean }} FoundLines
 */

/**
 * @param {string} space
 * @param {Selection} selection
 * @param {AbortSignal} [signal]
 */
export function searchLines(space, { functionId, after, isDownload, ...query }, signal) {
  const path = functionId ? spacePath(space, 'functions', functionId, 'logs') : spacePath(space, 'logs');
  const limit = isDownload ? DOWNLOAD_PAGE_LEN : LINES_MAX;

  /** @param {string} [after] */
  async function readPage(after) {
    const { data: lines, headers } = await readChecked(withQuery(path, { ...query, after, limit }), signal);
    return {
      lines,
      missingNodes: headers.get('x-hearth-missing-nodes')?.split(', ') ?? [],
      dropped: Number(headers.get('x-hearth-dropped')),
      next: headers.get('x-hearth-next') ?? undefined,
    };
  }

  return readPages(readPage, after, () => Boolean(isDownload));
}

/**
 * The lines of the newest calls that failed in a period.
 * @param {string} space
 * @param {Selection} selection
 * @param {AbortSignal} [signal]
 */
export function searchFailedLines(space, { functionId, invocation, search, after, isDownload, ...period }, signal) {
  const query = { ...period, function: functionId, search: invocation, status: 'failed', limit: LOOKUPS_MAX };
  // Calls that overlap on an instance share their lines, and so do the attempts of a job.
  const seen = new Set();
  /** @param {LogLine} line */
  const identify = (line) => [line.at_ms, line.node, line.instance, line.text].join('/');

  /** @param {string} [after] */
  async function readPage(after) {
    /** @type {Api['CallList']} */
    const list = await readBody(withQuery(spacePath(space, 'calls'), { ...query, after }), signal);
    /** @type {FoundLines} */
    let page = { lines: [], missingNodes: list.missingNodes, dropped: list.dropped };
    for (const { functionId, invocationId: invocation, startedAtMs, durationUs } of list.calls) {
      const sinceMs = String(startedAtMs - MARGIN_MS);
      const untilMs = String(startedAtMs + Math.ceil(durationUs / 1000) + MARGIN_MS);
      const found = await searchLines(space, { functionId, invocation, search, sinceMs, untilMs, isDownload }, signal);
      const lines = found.lines.filter((line) => !seen.has(identify(line)));
      lines.forEach((line) => seen.add(identify(line)));
      // The periods of the calls overlap, so their dropped lines cannot be added.
      const dropped = Math.max(0, found.dropped - page.dropped);
      page = join({ ...found, lines, dropped, failedCalls: 1, isCut: Boolean(found.next) }, page);
    }
    return { ...page, next: list.next ?? undefined };
  }

  /** @param {FoundLines} found */
  const isFruitless = ({ lines, failedCalls = 0 }) => lines.length === 0 && failedCalls < FRUITLESS_LOOKUPS_MAX;
  return readPages(readPage, after, (found) => isDownload || isFruitless(found));
}

/**
 * Reads a page, and older ones while more is wanted.
 * @param {(after?: string) => Promise<FoundLines>} readPage
 * @param {string | undefined} after
 * @param {(found: FoundLines) => boolean} wantsMore
 */
async function readPages(readPage, after, wantsMore) {
  let found = await readPage(after);
  while (found.next && found.lines.length < DOWNLOAD_LINES_MAX && wantsMore(found)) {
    found = join(await readPage(found.next), found);
  }
  found.lines.sort((left, right) => left.at_ms - right.at_ms);
  return found;
}

/**
 * @param {FoundLines} older
 * @param {FoundLines} newer
 * @returns {FoundLines}
 */
const join = (older, newer) => ({
  lines: older.lines.concat(newer.lines),
  missingNodes: [...new Set([...older.missingNodes, ...newer.missingNodes])],
  dropped: older.dropped + newer.dropped,
  next: older.next,
  failedCalls: (older.failedCalls ?? 0) + (newer.failedCalls ?? 0),
  isCut: older.isCut || newer.isCut,
});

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
