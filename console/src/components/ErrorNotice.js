import { excerpt } from '../lib/format.js';
import { html } from '../lib/html.js';

/** @param {{ error?: Error }} props */
export function ErrorNotice({ error }) {
  return error && html`<p class="notice bad multiline" role="alert">${excerpt(error.message, 1000)}</p>`;
}
