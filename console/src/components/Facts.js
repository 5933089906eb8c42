import { plain } from '../lib/format.js';
import { html } from '../lib/html.js';

/**
 * Names with their values. Those without a value are left out.
 * @param {{ facts: Record<string, Children> }} props
 */
export function Facts({ facts }) {
  const items = Object.entries(facts)
    .filter(([, value]) => value != null)
    .map(
      ([name, value]) =>
        html`<dt>${plain(name)}</dt><dd>${typeof value === 'string' ? plain(value, 1000) : value}</dd>`,
    );
  return html`<dl class="facts">${items}</dl>`;
}
