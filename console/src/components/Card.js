import { plain } from '../lib/format.js';
import { html } from '../lib/html.js';

/**
 * A section of a page.
 * @param {{ title?: string, actions?: Children, children: Children }} props
 */
export function Card({ title, actions, children }) {
  return html`
    <section class="card stack">
      ${title && html`<div class="row spread"><h2>${plain(title)}</h2><div class="row">${actions}</div></div>`}
      ${children}
    </section>
  `;
}
