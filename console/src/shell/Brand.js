import { html } from '../lib/html.js';

export function Brand() {
  return html`<div class="brand"><img src="logo.svg" alt="" width="24" height="24" />Hearth</div>`;
}
