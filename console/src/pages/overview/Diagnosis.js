import { ErrorText } from '../../components/ErrorText.js';
import { Time } from '../../components/Time.js';
import { plain } from '../../lib/format.js';
import { findOnset } from '../../lib/health.js';
import { html } from '../../lib/html.js';
import { findCause } from '../../lib/log-lines.js';
import { pageUrl, spacePath, withQuery } from '../../lib/paths.js';
import { readBody, useCombined, useResource } from '../../lib/resource.js';
import { searchLines } from '../logs/search.js';

const INTERVAL_MS = 15_000;
/** A node writes its lines to the disk once a second. */
const STORED_AFTER_MS = 2000;
/** How far back the lines of a failed call, or of an instance that ended, are searched. */
const LOOKBACK_MS = 600_000;
const DOMAINS_MAX = 3;

/**
 * Why a function fails, since when, and which domains it serves. What cannot be read is left out.
 * @param {FailingFunction} subject
 */
export function Diagnosis({ space, functionId, symptom }) {
  const subject = { space, functionId, symptom };
  const { failure, cause } = useCombined([subject], (signal) => readCause(subject, signal), INTERVAL_MS).data ?? {};
  const { data: sinceMs } = useCombined([subject], (signal) => readOnset(subject, signal));
  /** @type {Resource<Api['Domains']>} */
  const { data: list } = useResource(spacePath(space, 'domains'));
  const domains = list?.domains.filter((it) => it.functionId === functionId).map(({ name }) => name) ?? [];
  const named = domains.slice(0, DOMAINS_MAX).join(', ') + (domains.length > DOMAINS_MAX ? ' and more' : '');
  const logs = pageUrl(space, ['logs'], { function: functionId, invocation: failure?.invocation });
  return html`
    <div class="diagnosis">
      ${cause && html`<p><code>${plain(cause)}</code></p>`}
      ${failure && html`<${ErrorText} text=${failure.message} />`}
      <p class="muted">
        ${sinceMs && html`Since about <${Time} at=${sinceMs} /> · `}
        ${failure && symptom === 'earlier calls' && html`Last at <${Time} at=${failure.atMs} /> · `}
        ${named && `Affects ${plain(named)} · `}
        <a href=${logs}>${failure ? 'Logs of a failed call' : 'Last output'}</a>
      </p>
    </div>
  `;
}

/**
 * A recent failure, and the line of output that explains it.
 * @param {FailingFunction} subject
 * @param {AbortSignal} signal
 */
async function readCause({ space, functionId, symptom }, signal) {
  /**
   * @param {number} atMs
   * @param {string} [invocation]
   */
  async function linesBefore(atMs, invocation) {
    const period = { sinceMs: String(atMs - LOOKBACK_MS), untilMs: String(atMs + STORED_AFTER_MS) };
    return (
      (await searchLines(space, { functionId, invocation, ...period }, signal).catch(() => undefined))?.lines ?? []
    );
  }

  if (symptom === 'instances') return { cause: findCause(await linesBefore(Date.now())) };
  const { failures = [] } = await readHistory(space, functionId, 'recent', signal);
  const failure = failures.find(({ atMs }) => atMs < Date.now() - STORED_AFTER_MS) ?? failures.at(-1);
  if (!failure) return {};
  const { atMs, invocation } = failure;
  /** @param {LogLine} line */
  const isNearby = (line) => !line.invocations?.length && Math.abs(line.at_ms - atMs) <= STORED_AFTER_MS;
  // A line that the node reads after the answer belongs to no call.
  const cause = findCause(await linesBefore(atMs, invocation)) ?? findCause((await linesBefore(atMs)).filter(isNearby));
  return { failure, cause };
}

/**
 * When the calls began to fail, by the shortest history that reaches back so far.
 * @param {FailingFunction} subject
 * @param {AbortSignal} signal
 */
async function readOnset({ space, functionId, symptom }, signal) {
  if (symptom !== 'calls') return undefined;
  let sinceMs;
  for (const range of ['recent', 'hour', 'day', 'week']) {
    const history = await readHistory(space, functionId, range, signal);
    const { atMs, followsSuccess } = findOnset(history);
    // A longer step that contains the time says nothing new.
    if (atMs && (!sinceMs || atMs + history.stepMs <= sinceMs)) sinceMs = atMs;
    if (followsSuccess) break;
  }
  return sinceMs;
}

/**
 * @param {string} space
 * @param {string} functionId
 * @param {string} range
 * @param {AbortSignal} signal
 * @returns {Promise<Api['CallHistory']>}
 */
const readHistory = (space, functionId, range, signal) =>
  readBody(withQuery(spacePath(space, 'history'), { function: functionId, range }), signal);
