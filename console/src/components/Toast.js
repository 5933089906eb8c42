import { plain } from '../lib/format.js';
import { html } from '../lib/html.js';
import { Store, useStore } from '../lib/store.js';
import { useEffect } from '../vendor/hooks.js';

const SHOWN_MS = 8000;

const latest = new Store({ text: '' });

/**
 * Tells the user that something has succeeded.
 * @param {string} text
 */
export const announce = (text) => latest.set({ text });

/** Shows the last announcement for a while. */
export function Toast() {
  const message = useStore(latest);
  useEffect(() => {
    const timer = message.text ? setTimeout(() => announce(''), SHOWN_MS) : undefined;
    return () => clearTimeout(timer);
  }, [message]);
  return html`<div class="toast" role="status">${plain(message.text) || null}</div>`;
}
