import { html } from '../lib/html.js';
import { Field } from './Field.js';

/**
 * Asks for the beginning and the end of a search, in the browser's time zone. Either may be empty.
 * @param {{ fromMs?: string, toMs?: string, onChange: (period: Fields) => void }} props
 */
export function Period({ fromMs, toMs, onChange }) {
  /** @param {SubmitEvent & { currentTarget: HTMLFormElement }} event */
  function submit(event) {
    event.preventDefault();
    const { from, to } = event.currentTarget;
    const period = [from, to].map(({ value }) => (value ? Math.max(0, new Date(value).getTime()) : ''));
    if (from.value && to.value && period[0] > period[1]) period.reverse();
    onChange({ fromMs: String(period[0]), toMs: String(period[1]) });
  }

  return html`
    <form class="row period" key="${fromMs}-${toMs}" aria-label="Period" onSubmit=${submit}>
      <${Field} label="From" name="from" type="datetime-local" step="1" defaultValue=${toLocal(fromMs)} />
      <${Field} label="To" name="to" type="datetime-local" step="1" defaultValue=${toLocal(toMs)} />
      <button>Set period</button>
      ${(fromMs || toMs) && html`<button type="button" onClick=${() => onChange({ fromMs: '', toMs: '' })}>Any time</button>`}
    </form>
  `;
}

/** @param {string} [ms] */
function toLocal(ms) {
  const date = new Date(Number(ms || NaN));
  date.setTime(date.getTime() - date.getTimezoneOffset() * 60_000);
  return Number.isNaN(date.getTime()) ? '' : date.toISOString().slice(0, 19);
}
