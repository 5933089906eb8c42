import { useEffect, useState } from '../vendor/hooks.js';
import { readResponse } from './json.js';
import { withQuery } from './paths.js';
import { Store, useStore } from './store.js';
import { followLines } from './stream.js';

/** The range of all charts. */
const chartRange = new Store('hour');

/**
 * Follows the server-sent events of the cluster or of a space.
 * @param {string} base the path of the cluster or the space
 * @param {{ functionId?: string, withHistory?: boolean }} options
 * @returns {Live}
 */
export function useLive(base, { functionId, withHistory } = {}) {
  const [reports, setReports] = useState({});
  const range = useStore(chartRange);
  const path = withQuery(`${base}/live`, { function: functionId, range: withHistory ? range : undefined });
  useEffect(() => {
    let name = '';
    /** @param {Partial<Live>} change */
    const update = (change) => setReports((last) => ({ ...last, ...change }));
    return followLines(path, {
      silenceMsMax: 15_000,
      onError: (error) => update({ error }),
      onLines(lines) {
        for (const line of lines) {
          if (line.startsWith('event: ')) name = line.slice(7);
          if (line.startsWith('data: ')) update({ [name]: readResponse(line.slice(6)), error: undefined });
        }
      },
    });
  }, [path]);
  return { ...reports, range, setRange: (next) => chartRange.set(next) };
}

/**
 * The activity, unless the stream is broken: an old report must not say that all is well.
 * @param {Live} live
 */
export const currentActivity = ({ activity, error }) => (error ? undefined : activity);
