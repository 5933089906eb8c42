import { html } from '../lib/html.js';
import { TIME_PRESETS } from '../lib/paths.js';
import { useLayoutEffect, useState } from '../vendor/hooks.js';
import { Field } from './Field.js';

const ANY = 'Any time';
const CUSTOM = 'Custom range';
const OPTIONS = [ANY, ...TIME_PRESETS.map(({ label }) => label), CUSTOM];

/**
 * Selects a preset or custom time range.
 * @param {{ filter: Fields, onChange: (period: Fields) => void }} props
 */
export function Period({ filter: { last, fromMs, toMs }, onChange }) {
  const applied = fromMs || toMs ? CUSTOM : (TIME_PRESETS.find(({ name }) => name === last)?.label ?? ANY);
  const [selected, setSelected] = useState(applied);
  useLayoutEffect(() => setSelected(applied), [applied]);

  /** @param {{ currentTarget: HTMLSelectElement }} event */
  function select({ currentTarget: { value } }) {
    setSelected(value);
    if (value === CUSTOM) return;
    onChange({ last: TIME_PRESETS.find(({ label }) => label === value)?.name ?? '', fromMs: '', toMs: '' });
  }

  return html`
    <${Field} label="Time range" options=${OPTIONS} value=${selected} onChange=${select} />
    ${selected === CUSTOM && html`<${CustomPeriod} fromMs=${fromMs} toMs=${toMs} onChange=${onChange} />`}
  `;
}

/**
 * Asks for the beginning and the end of a search, in the browser's time zone. Either may be empty.
 * @param {{ fromMs?: string, toMs?: string, onChange: (period: Fields) => void }} props
 */
function CustomPeriod({ fromMs, toMs, onChange }) {
  /** @param {SubmitEvent & { currentTarget: HTMLFormElement }} event */
  function submit(event) {
    event.preventDefault();
    const { from, to } = event.currentTarget;
    const period = [from, to].map(({ value }) => (value ? Math.max(0, new Date(value).getTime()) : ''));
    if (from.value && to.value && period[0] > period[1]) period.reverse();
    onChange({ last: '', fromMs: String(period[0]), toMs: String(period[1]) });
  }

  return html`
    <form class="row period" key="${fromMs}-${toMs}" aria-label="Custom range" onSubmit=${submit}>
      <${Field} label="From" name="from" type="datetime-local" step="1" defaultValue=${toLocal(fromMs)} />
      <${Field} label="To" name="to" type="datetime-local" step="1" defaultValue=${toLocal(toMs)} />
      <button>Apply</button>
    </form>
  `;
}

/** @param {string} [ms] */
function toLocal(ms) {
  const date = new Date(Number(ms || NaN));
  date.setTime(date.getTime() - date.getTimezoneOffset() * 60_000);
  return Number.isNaN(date.getTime()) ? '' : date.toISOString().slice(0, 19);
}
