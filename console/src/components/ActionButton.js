import { html } from '../lib/html.js';
import { useState } from '../vendor/hooks.js';
import { announce } from './Toast.js';

/**
 * A button for an action that needs no confirmation. Its message, or its error, is announced.
 * @param {{ label: string, isQuery?: boolean, action: () => Promise<string> }} props
 */
export function ActionButton({ label, isQuery, action }) {
  const [isBusy, setBusy] = useState(false);

  /** @param {MouseEvent} event */
  async function run({ detail: clicks }) {
    // The second half of a double click could reach the opposite action, such as Resume after Pause.
    if (isBusy || clicks > 1) return;
    setBusy(true);
    announce(await action().catch((error) => `${label} failed: ${error.message}`));
    setBusy(false);
  }

  return html`<button data-changes=${isQuery ? undefined : 'yes'} aria-disabled=${isBusy} onClick=${run}>${label}</button>`;
}
