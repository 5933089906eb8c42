import { Bar } from '../../components/Bar.js';
import { formatDuration } from '../../lib/format.js';
import { html } from '../../lib/html.js';

/**
 * Where the time of a call went.
 * @param {{ timing?: string }} props the header `server-timing`
 */
export function Phases({ timing = '' }) {
  let total = 0;
  const phases = [...timing.matchAll(/(\w+);dur=([\d.]+)/g)].map(([, name, duration]) => {
    const phase = { name, start: total, ms: Number(duration) };
    total += phase.ms;
    return phase;
  });
  const items = phases.map(
    ({ name, start, ms }) => html`
      <li><span class="muted">${name}</span><${Bar} share=${ms / total} offset=${start / total} /><span>${formatDuration(ms)}</span></li>
    `,
  );
  return html`<ol class="phases" aria-label="Phases">${items}</ol>`;
}
