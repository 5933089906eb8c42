import { ErrorNotice } from '../../components/ErrorNotice.js';
import { Traffic } from '../../components/Traffic.js';
import { releaseMarks } from '../../lib/applications.js';
import { functionsOf } from '../../lib/health.js';
import { html } from '../../lib/html.js';
import { spacePath, withQuery } from '../../lib/paths.js';
import { sumHistories, sumRates } from '../../lib/rates.js';
import { readBody, useCombined } from '../../lib/resource.js';
import { useRef } from '../../vendor/hooks.js';

/** @type {Record<string, number>} */
const INTERVALS_MS = { recent: 5000, hour: 15_000, day: 60_000, week: 60_000 };

/**
 * The charts of all functions of an application together.
 * @param {{ application: Application, live: Live }} props
 */
export function ApplicationTraffic({ application, live }) {
  const { space } = application;
  const { range } = live;
  const functions = functionsOf(application, live.activity).filter(({ copies }) => copies === undefined);
  const ids = functions.map(({ functionId }) => functionId);

  /** @param {AbortSignal} signal */
  async function readHistory(signal) {
    const parts = [];
    for (const id of ids) {
      parts.push(await readBody(withQuery(spacePath(space, 'history'), { function: id, range }), signal));
    }
    return parts.length > 0 ? sumHistories(parts) : undefined;
  }

  const { data, error } = useCombined([space, ids, range], readHistory, INTERVALS_MS[range]);
  // The buttons of the range stay, and keep the focus, while another range loads.
  const history = useRef(data);
  history.current = data ?? history.current;
  if (ids.length === 0) return null;
  const rates = sumRates(functions.map(({ activity }) => activity?.rates));
  const own = { ...live, history: history.current, activity: live.activity && { ...live.activity, rates } };
  const durationTitle = ids.length > 1 ? 'Duration (highest p99)' : undefined;
  return html`
    <${ErrorNotice} error=${error} />
    <${Traffic} live=${own} releases=${releaseMarks([application])} durationTitle=${durationTitle} />
  `;
}
