import { formatTime } from '../lib/format.js';
import { html } from '../lib/html.js';

/** @param {{ at?: number | string | null }} props */
export function Time({ at }) {
  const date = new Date(at ?? NaN);
  if (Number.isNaN(date.getTime())) return '–';
  return html`<time datetime=${date.toISOString()} title=${date.toISOString()}>${formatTime(date)}</time>`;
}
