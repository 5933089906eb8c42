import { excerpt, formatCount } from '../lib/format.js';
import { html } from '../lib/html.js';
import { useState } from '../vendor/hooks.js';

const PREVIEW_LENGTH_MAX = 800;
const LENGTH_MAX = 20_000;
const HEAD_LINES = 2;
const TAIL_LINES = 4;

/**
 * An error message or traceback, with its line breaks. A long one shows its start and end until the user expands it.
 * @param {{ text?: string | null }} props
 */
export function ErrorText({ text }) {
  const [isExpanded, setExpanded] = useState(false);
  if (!text) return '–';
  const full = excerpt(text.trimEnd(), LENGTH_MAX);
  const preview = excerpt(omitMiddleLines(text.trimEnd()), PREVIEW_LENGTH_MAX);
  const shown = isExpanded ? full : preview;
  const toggle = html`
    <button type="button" class="small" aria-expanded=${isExpanded} onClick=${() => setExpanded(!isExpanded)}>
      ${isExpanded ? 'Show less' : 'Show full error'}
    </button>
  `;
  return html`
    <div class="error-text">
      ${full.includes('\n') ? html`<pre>${shown}</pre>` : html`<p>${shown}</p>`}
      ${preview !== full && toggle}
    </div>
  `;
}

/** @param {string} text */
function omitMiddleLines(text) {
  const lines = text.split('\n');
  const omitted = lines.length - HEAD_LINES - TAIL_LINES;
  if (omitted <= 2) return text;
  return [
    ...lines.slice(0, HEAD_LINES),
    `  … ${formatCount(omitted, 'line')} omitted`,
    ...lines.slice(-TAIL_LINES),
  ].join('\n');
}
