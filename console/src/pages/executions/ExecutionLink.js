import { html } from '../../lib/html.js';
import { pageUrl } from '../../lib/paths.js';

/** @param {{ space: string, id: string }} props */
export function ExecutionLink({ space, id }) {
  return html`<a href=${pageUrl(space, ['executions', id])}>${id}</a>`;
}
