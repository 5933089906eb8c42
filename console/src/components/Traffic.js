import { formatDuration, formatRate } from '../lib/format.js';
import { html } from '../lib/html.js';
import { Chart } from './Chart.js';
import { MissingNodes } from './MissingNodes.js';

const RANGES = Object.entries({ recent: '5 minutes', hour: '1 hour', day: '1 day', week: '7 days' });

/**
 * The charts of calls, errors and duration.
 * @param {{ live: Live }} props
 */
export function Traffic({ live: { activity, history, range, setRange } }) {
  if (!activity || !history) return null;
  const series = { now: activity.rates, history };
  const ranges = RANGES.map(
    ([name, label]) =>
      html`<button class="small" aria-pressed=${name === range} onClick=${() => setRange(name)}>${label}</button>`,
  );
  const hasErrors = history.steps.some((step) => step.errorsPerSecond > 0);
  // The page names the others already.
  const missing = history.missing.filter(({ node }) => !activity.missing.some((named) => named.node === node));
  return html`
    <div class="row spread">
      <h2>Traffic</h2>
      <div class="row" role="group" aria-label="Time range">${ranges}</div>
    </div>
    <${MissingNodes} nodes=${missing} />
    <div class="columns">
      <${Chart} title="Calls per second" figure="callsPerSecond" format=${formatRate} ...${series} />
      <${Chart} title="Errors per second" figure="errorsPerSecond" format=${formatRate} tone=${hasErrors ? 'bad' : 'muted'} ...${series} />
      <${Chart} title="Duration, p99" figure="p99Ms" format=${formatDuration} ...${series} />
    </div>
  `;
}
