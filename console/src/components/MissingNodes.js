import { plain } from '../lib/format.js';
import { html } from '../lib/html.js';

/**
 * Says that an answer lacks the part of some nodes.
 * @param {{ nodes?: Api['MissingNode'][] }} props
 */
export function MissingNodes({ nodes = [] }) {
  return nodes.map(
    ({ node, error }) => html`<p class="notice warn">Data from node ${plain(node)} is missing: ${plain(error)}</p>`,
  );
}
