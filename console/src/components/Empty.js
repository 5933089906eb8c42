import { html } from '../lib/html.js';

/**
 * Says that there is nothing yet, and what to do first.
 * @param {{ title: string, command?: string, children: Children }} props
 */
export function Empty({ title, command, children }) {
  return html`
    <div class="empty">
      <strong>${title}</strong>
      <p class="muted">${children}</p>
      ${command && html`<pre>${command}</pre>`}
    </div>
  `;
}
