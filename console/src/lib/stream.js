// Responses that do not end. They are read with fetch, since EventSource cannot send a credential.

import { ApiError, sendChecked } from './api.js';

const PAUSE_MS_MIN = 500;
const PAUSE_MS_MAX = 10_000;

/**
 * @typedef {object} Reader
 * @property {(lines: string[]) => void} onLines
 * @property {(error: Error) => void} onError
 * @property {(headers: Headers) => void} [onOpen]
 * @property {number} [silenceMsMax] after this time without data, the connection counts as lost
 */

/**
 * Reads lines, and connects again whenever the response ends. A hidden page disconnects: a browser has only six
 * connections to a host for all its tabs.
 * @param {string} path
 * @param {Reader} reader
 * @returns {() => void} stops reading
 */
export function followLines(path, reader) {
  let controller = new AbortController();
  function restart() {
    controller.abort();
    controller = new AbortController();
    if (!document.hidden) keepReading(path, reader, controller.signal);
  }
  restart();
  document.addEventListener('visibilitychange', restart);
  return () => {
    document.removeEventListener('visibilitychange', restart);
    controller.abort();
  };
}

/**
 * @param {string} path
 * @param {Reader} reader
 * @param {AbortSignal} signal
 */
async function keepReading(path, reader, signal) {
  let pauseMs = PAUSE_MS_MIN;
  while (!signal.aborted) {
    try {
      await readOnce(path, reader, signal);
      pauseMs = PAUSE_MS_MIN;
    } catch (error) {
      if (signal.aborted) return;
      reader.onError(
        error instanceof ApiError ? error : new Error('The node is not responding. What you see may be out of date.'),
      );
      pauseMs = Math.min(pauseMs * 2, PAUSE_MS_MAX);
    }
    await new Promise((resolve) => setTimeout(resolve, pauseMs));
  }
}

/**
 * @param {string} path
 * @param {Reader} reader
 * @param {AbortSignal} signal
 */
async function readOnce(path, { onOpen, onLines, silenceMsMax }, signal) {
  const silence = new AbortController();
  const watch = () => silenceMsMax && setTimeout(() => silence.abort(), silenceMsMax);
  let timer = watch();
  const response = await sendChecked(path, { signal: AbortSignal.any([signal, silence.signal]) });
  const chunks = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  onOpen?.(response.headers);
  let rest = '';
  while (chunks) {
    const { done, value } = await chunks.read();
    clearTimeout(timer);
    if (done) return;
    timer = watch();
    const lines = (rest + value).split('\n');
    rest = lines.pop() ?? '';
    onLines(lines);
  }
}
