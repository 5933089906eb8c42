import { html } from '../lib/html.js';
import { ErrorNotice } from './ErrorNotice.js';

/**
 * Stands in for a resource that is loading or has failed.
 * @param {{ resource: Resource<unknown> }} props
 */
export function Pending({ resource: { data, error, reload } }) {
  if (error)
    return html`<div class="row"><${ErrorNotice} error=${error} /><button type="button" onClick=${reload}>Try again</button></div>`;
  return !data && html`<p class="muted" aria-busy="true">Loading…</p>`;
}
