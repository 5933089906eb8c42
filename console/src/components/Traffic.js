import { formatDurationTick } from '../lib/axis.js';
import { formatDuration, formatRate } from '../lib/format.js';
import { html } from '../lib/html.js';
import { Chart } from './Chart.js';
import { MissingNodes } from './MissingNodes.js';
import { Time } from './Time.js';

const RANGES = Object.entries({ recent: '5 minutes', hour: '1 hour', day: '1 day', week: '7 days' });

const MARKS_MAX = 20;
const NAMED_MARKS_MAX = 5;

/**
 * The charts of calls, errors and duration, with the releases of their period.
 * @param {{ live: Live, releases?: ReleaseMark[], durationTitle?: string }} props
 */
export function Traffic({
  live: { activity, history, range, setRange },
  releases = [],
  durationTitle = 'Duration (p99)',
}) {
  if (!activity || !history) return null;
  const marks = releases
    .filter(({ atMs }) => atMs >= history.startMs)
    .sort((left, right) => left.atMs - right.atMs)
    .slice(-MARKS_MAX);
  const legend = marks
    .slice(-NAMED_MARKS_MAX)
    .map(
      ({ application, number, atMs, hasFailed }, at) =>
        html`${at > 0 && ' · '}${application} ${number}${hasFailed && ' (failed)'} at <${Time} at=${atMs} />`,
    );
  const series = { now: activity.rates, history, marks };
  const ranges = RANGES.map(
    ([name, label]) =>
      html`<button class="small" aria-pressed=${name === range} onClick=${() => setRange(name)}>${label}</button>`,
  );
  const hasErrors = history.steps.some((step) => step.errorsPerSecond > 0);
  // The page names the others already.
  const named = [...activity.missing, ...(activity.gaps ?? [])].map(({ node }) => node);
  const missing = history.missing.filter(({ node }) => !named.includes(node));
  return html`
    <div class="row spread">
      <h2>Traffic</h2>
      <div class="segmented" role="group" aria-label="Time range">${ranges}</div>
    </div>
    <${MissingNodes} nodes=${missing} />
    <div class="columns">
      <${Chart} title="Calls per second" figure="callsPerSecond" format=${formatRate} ...${series} />
      <${Chart} title="Errors per second" figure="errorsPerSecond" format=${formatRate} tone=${hasErrors ? 'bad' : 'muted'} ...${series} />
      <${Chart} title=${durationTitle} figure="p99Ms" format=${formatDuration} formatAxis=${formatDurationTick} ...${series} />
    </div>
    ${marks.length > 0 && html`<small>Dashed lines mark releases${marks.length > legend.length && ', most recently'}: ${legend}</small>`}
  `;
}
