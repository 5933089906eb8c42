import { axisMax, formatTick } from '../lib/axis.js';
import { html } from '../lib/html.js';
import { useState } from '../vendor/hooks.js';
import { Time } from './Time.js';

/** The share of a chart's width that the number of a release needs. */
const LABEL_SHARE = 0.06;

/**
 * One figure: its value now, and its history. Pointing at a step shows the value of that step.
 * @param {object} props
 * @param {string} props.title
 * @param {keyof Api['CallRates']} props.figure
 * @param {(value?: number | null) => string} props.format
 * @param {(value: number) => string} [props.formatAxis]
 * @param {string} [props.tone]
 * @param {Api['CallRates']} props.now
 * @param {Api['CallHistory']} props.history
 * @param {ReleaseMark[]} props.marks those within the history, oldest first
 */
export function Chart({ title, figure, format, formatAxis = format, tone = 'info', now, history, marks }) {
  const [pointed, setPointed] = useState(/** @type {number | null} */ (null));
  const values = history.steps.map((step) => step[figure]);
  const last = values.length - 1;
  // The value now covers a shorter time than a step, so it can exceed all of them.
  const peak = Math.max(now[figure] ?? 0, ...values.map((value) => value ?? 0));
  const top = axisMax(peak);
  const { line, area } = outline(values, top);
  const spanMs = last * history.stepMs;
  const timeTicks = [0, spanMs / 2].map((offsetMs) => {
    const date = new Date(history.startMs + offsetMs);
    return html`<time datetime=${date.toISOString()}>${formatTick(date, spanMs)}</time>`;
  });
  const placed = marks.map((mark) => ({ ...mark, x: Math.min(last, (mark.atMs - history.startMs) / history.stepMs) }));
  const labelled = placed.filter(({ x }, at) => ((placed[at + 1]?.x ?? Infinity) - x) / last > LABEL_SHARE);
  const labels = labelled.map(
    ({ x, number, hasFailed }) =>
      html`<text class=${hasFailed ? 'bad' : 'muted'} x="${(100 * x) / last}%" y="10">${number}</text>`,
  );

  /** @param {PointerEvent & { currentTarget: Element }} event */
  function point({ clientX, currentTarget }) {
    const { left, width } = currentTarget.getBoundingClientRect();
    setPointed(Math.round(((clientX - left) / width) * last));
  }

  return html`
    <figure class="card chart ${tone}">
      <figcaption class="muted">
        ${title}${pointed !== null && html` at <${Time} at=${history.startMs + pointed * history.stepMs} />`}
        <strong>${format(pointed === null ? now[figure] : values[pointed])}</strong>
      </figcaption>
      <small class="scale">peak ${format(peak || null)}</small>
      <svg class="marks" aria-hidden="true">${labels}</svg>
      <small class="y-axis">${[top, top / 2, 0].map((tick) => html`<span>${formatAxis(tick)}</span>`)}</small>
      <svg class="plot" viewBox="0 0 ${last} 1" preserveAspectRatio="none" role="img" aria-label="${title} over time"
        onPointerMove=${point} onPointerLeave=${() => setPointed(null)}>
        <path class="line grid" d="M0,0H${last}M0,0.5H${last}M${last / 2},0V1" />
        <path class="area" d=${area} />
        <path class="line" d=${line} />
        ${placed.map(({ x, hasFailed }) => html`<path class="line mark ${hasFailed ? 'bad' : 'muted'}" d="M${x},0V1" />`)}
        ${pointed !== null && html`<path class="line muted" d="M${pointed},0V1" />`}
      </svg>
      <small class="x-axis">${timeTicks}<span>now</span></small>
    </figure>
  `;
}

/**
 * The paths of a line and of the area below it, with gaps where there is no value.
 * @param {(number | null | undefined)[]} values
 * @param {number} top
 */
function outline(values, top) {
  let [line, area] = ['', ''];
  values.forEach((value, x) => {
    if (value == null) return;
    const corner = `${x},${(1 - value / top).toFixed(3)}`;
    const isFirst = values[x - 1] == null;
    line += `${isFirst ? `M${corner}` : ''}L${corner}`;
    area += `${isFirst ? `M${x},1` : ''}L${corner}${values[x + 1] == null ? 'V1Z' : ''}`;
  });
  return { line, area };
}
