import { html } from '../lib/html.js';

/** @param {{ status: number }} props */
export function HttpStatus({ status }) {
  return html`<span class="badge ${status >= 500 ? 'bad' : status >= 400 ? 'warn' : 'good'}">${status}</span>`;
}
