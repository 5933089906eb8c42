import { plain } from '../lib/format.js';
import { html } from '../lib/html.js';
import { Store, useStore } from '../lib/store.js';

const SHOWN_MS = 8000;

const latest = new Store({ text: '' });

/** @type {ReturnType<typeof setTimeout> | undefined} */
let hiding;

/**
 * Tells the user that something has succeeded.
 * @param {string} text
 */
export function announce(text) {
  // An effect would clear the previous timer only after the next paint, when it may have hidden this text already.
  clearTimeout(hiding);
  hiding = setTimeout(() => latest.set({ text: '' }), SHOWN_MS);
  latest.set({ text });
}

/** Shows the last announcement for a while. */
export function Toast() {
  const message = useStore(latest);
  return html`<div class="toast" role="status">${plain(message.text) || null}</div>`;
}
