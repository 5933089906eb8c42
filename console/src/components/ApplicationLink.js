import { html } from '../lib/html.js';
import { pageUrl } from '../lib/paths.js';

/** @param {{ space: string, name: string, withSpace?: boolean }} props */
export function ApplicationLink({ space, name, withSpace }) {
  const prefix = withSpace && space !== 'default' ? `${space}/` : '';
  return html`<a href=${pageUrl(space, ['applications', name])}>${prefix}${name}</a>`;
}
