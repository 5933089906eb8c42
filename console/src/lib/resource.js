import { useEffect, useState } from '../vendor/hooks.js';
import { sendChecked } from './api.js';

/**
 * Reads a path of the API, and again after each `intervalMs` while the page is visible.
 * @param {string} path
 * @param {number} [intervalMs]
 * @param {(data: any) => boolean} [isFinal] ends the repetition; it must be the same function in each render
 * @returns {Resource<any>}
 */
export function useResource(path, intervalMs, isFinal) {
  const [state, setState] = useState({ path });
  const [round, setRound] = useState(0);
  useEffect(() => {
    let isCurrent = true;
    let timer = 0;
    const schedule = () => (timer = setTimeout(() => (document.hidden ? schedule() : load()), intervalMs));
    async function load() {
      const result = await read(path);
      if (!isCurrent) return;
      setState((last) => ({ ...(last.path === path && last), path, ...result }));
      if (intervalMs && !(result.data && isFinal?.(result.data))) schedule();
    }
    load();
    return () => {
      isCurrent = false;
      clearTimeout(timer);
    };
  }, [path, intervalMs, isFinal, round]);
  return { ...(state.path === path && state), reload: () => setRound((last) => last + 1) };
}

/** @param {string} path */
async function read(path) {
  try {
    const response = await sendChecked(path);
    const { headers } = response;
    const isLines = headers.get('content-type') === 'application/x-ndjson';
    const data = isLines ? parseLines(await response.text()) : await response.json();
    return { data, headers, etag: headers.get('etag'), error: undefined };
  } catch (error) {
    return { error };
  }
}

/** @param {string} text */
const parseLines = (text) =>
  text
    .split('\n')
    .filter(Boolean)
    .map((line) => JSON.parse(line));
