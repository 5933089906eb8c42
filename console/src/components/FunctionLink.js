import { html } from '../lib/html.js';
import { pageUrl } from '../lib/paths.js';

/** @param {{ space: string, functionId: string, alias?: string, withSpace?: boolean }} props */
export function FunctionLink({ space, functionId, alias, withSpace }) {
  const prefix = withSpace && space !== 'default' ? `${space}/` : '';
  return html`<a href=${pageUrl(space, ['functions', functionId])}>${prefix}${functionId}${alias ? `:${alias}` : ''}</a>`;
}
