import { html } from '../lib/html.js';

/**
 * Links to the first and the next page of a list, where it has them.
 * @param {{ newest?: string, older?: string }} props
 */
export function Pager({ newest, older }) {
  if (!newest && !older) return null;
  return html`
    <nav class="row" aria-label="Pages">
      ${newest && html`<a href=${newest}>Newest</a>`}
      ${older && html`<a href=${older}>Older</a>`}
    </nav>
  `;
}
