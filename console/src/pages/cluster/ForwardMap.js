import { plain } from '../../lib/format.js';
import { html } from '../../lib/html.js';

/** @typedef {{ x: number, y: number }} Point */

const RADIUS = 26;

/**
 * The nodes on an ellipse, with an arrow for each flow of calls. The table beside it has the same for screen readers.
 * @param {{ nodes: Api['NodeActivity'][], flows: import('./Forwards.js').Flow[] }} props
 */
export function ForwardMap({ nodes, flows }) {
  const places = nodes.map((node, index) => {
    const angle = (2 * Math.PI * index) / nodes.length;
    return { ...node, x: 150 * Math.sin(angle), y: -115 * Math.cos(angle) };
  });
  const peak = Math.max(...flows.map(({ rate }) => rate));
  const arrows = flows.map(({ from, to, rate }) => {
    const [start, end] = [from, to].map((name) => places.find((place) => place.name === name));
    if (!start || !end) return null;
    return html`<path class="flow" d=${curve(start, end)} stroke-width=${1 + (3 * rate) / peak} marker-end="url(#tip)" />`;
  });
  const circles = places.map(
    ({ name, state, x, y }) => html`
      <circle class=${state === 'alive' ? 'good' : 'bad'} cx=${x} cy=${y} r=${RADIUS} />
      <text x=${x} y=${y}>${plain(name)}</text>
    `,
  );
  return html`
    <svg class="forwards" viewBox="-200 -150 400 ${190 + Math.max(...places.map(({ y }) => y))}" aria-hidden="true">
      <marker id="tip" markerUnits="userSpaceOnUse" markerWidth="9" markerHeight="10" refY="5" orient="auto">
        <path d="M0,0L9,5L0,10Z" />
      </marker>
      ${arrows}${circles}
    </svg>
  `;
}

/**
 * A path between two circles. It bends to one side, which leaves room for the opposite direction.
 * @param {Point} start
 * @param {Point} end
 */
function curve(start, end) {
  const bend = { x: (start.x + end.x) / 2 + (end.y - start.y) / 8, y: (start.y + end.y) / 2 - (end.x - start.x) / 8 };
  /** @type {(point: Point, gap: number) => string} */
  const beside = ({ x, y }, gap) => {
    const share = (RADIUS + gap) / Math.hypot(bend.x - x, bend.y - y);
    return `${x + (bend.x - x) * share},${y + (bend.y - y) * share}`;
  };
  return `M${beside(start, 4)}Q${bend.x},${bend.y} ${beside(end, 13)}`;
}
