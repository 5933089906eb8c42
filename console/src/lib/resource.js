import { useEffect, useState } from '../vendor/hooks.js';
import { sendChecked } from './api.js';
import { readResponse } from './json.js';

/**
 * Reads a path of the API, and again after each `intervalMs` while the page is visible.
 * @param {string} path
 * @param {number} [intervalMs]
 * @param {(data: any) => boolean} [isFinal] ends the repetition; it must be the same function in each render
 * @returns {Resource<any>}
 */
export const useResource = (path, intervalMs, isFinal) => usePolling(path, () => read(path), intervalMs, isFinal);

/**
 * Like `useResource`, for data that takes several requests.
 * @template Body
 * @param {unknown[]} inputs all that `load` depends on, as JSON values
 * @param {(signal: AbortSignal) => Promise<Body>} load its signal says that the result is no longer needed
 * @param {number} [intervalMs]
 * @returns {Resource<Body>}
 */
export function useCombined(inputs, load, intervalMs) {
  /** @param {AbortSignal} signal */
  const attempt = (signal) =>
    load(signal).then(
      (data) => ({ data, error: undefined }),
      (error) => ({ error }),
    );
  return usePolling(JSON.stringify(inputs), attempt, intervalMs);
}

/**
 * Reads a path for `useCombined`. It throws once the signal is aborted, which ends a series of requests.
 * @param {string} path
 * @param {AbortSignal} [signal]
 */
export async function readChecked(path, signal) {
  signal?.throwIfAborted();
  const response = await sendChecked(path);
  const { headers } = response;
  const isLines = headers.get('content-type') === 'application/x-ndjson';
  const data = isLines ? parseLines(await response.text()) : readResponse(await response.text());
  return { data, headers, etag: headers.get('etag'), error: undefined };
}

/**
 * The body of `readChecked`.
 * @param {string} path
 * @param {AbortSignal} [signal]
 */
export const readBody = async (path, signal) => (await readChecked(path, signal)).data;

/**
 * @param {string} key names what `attempt` reads
 * @param {(signal: AbortSignal) => Promise<{ data?: any, error?: unknown }>} attempt
 * @param {number} [intervalMs]
 * @param {(data: any) => boolean} [isFinal]
 * @returns {Resource<any>}
 */
function usePolling(key, attempt, intervalMs, isFinal) {
  const [state, setState] = useState({ key });
  const [round, setRound] = useState(0);
  useEffect(() => {
    const ended = new AbortController();
    let timer = 0;
    const schedule = () => (timer = setTimeout(() => (document.hidden ? schedule() : load()), intervalMs));
    async function load() {
      const result = await attempt(ended.signal);
      if (ended.signal.aborted) return;
      setState((last) => ({ ...(last.key === key && last), key, ...result }));
      if (intervalMs && !(result.data && isFinal?.(result.data))) schedule();
    }
    load();
    return () => {
      ended.abort();
      clearTimeout(timer);
    };
  }, [key, intervalMs, isFinal, round]);
  return { ...(state.key === key && state), reload: () => setRound((last) => last + 1) };
}

/** @param {string} path */
const read = (path) => readChecked(path).catch((error) => ({ error }));

/** @param {string} text */
const parseLines = (text) =>
  text
    .split('\n')
    .filter(Boolean)
    .map((line) => readResponse(line));
