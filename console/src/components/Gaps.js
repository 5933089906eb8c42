import { formatCount, plain } from '../lib/format.js';
import { html } from '../lib/html.js';

/**
 * Says what a search of the nodes' disks lacks.
 * @param {{ noun: string, missingNodes?: string, dropped?: number }} props
 */
export function Gaps({ noun, missingNodes, dropped = 0 }) {
  return html`
    ${missingNodes && html`<p class="notice warn">Incomplete response from ${plain(missingNodes)}, so ${noun}s may be missing.</p>`}
    ${dropped > 0 && html`<p class="notice warn">Nodes could not store ${formatCount(dropped, noun)} in this time range.</p>`}
  `;
}
