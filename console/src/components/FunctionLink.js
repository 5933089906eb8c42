import { html } from '../lib/html.js';
import { pageUrl } from '../lib/paths.js';

/** @param {{ space: string, functionId: string, withSpace?: boolean }} props */
export function FunctionLink({ space, functionId, withSpace }) {
  const prefix = withSpace && space !== 'default' ? `${space}/` : '';
  return html`<a href=${pageUrl(space, ['functions', functionId])}>${prefix}${functionId}</a>`;
}
