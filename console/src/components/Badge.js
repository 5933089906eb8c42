import { html } from '../lib/html.js';

const TONES = Object.entries({
  good: [
    'connected',
    'healthy',
    'alive',
    'active',
    'warm',
    'delivered',
    'matched',
    'enabled',
    'current',
    'succeeded',
    'valid',
    'mounted',
  ],
  info: [
    'live',
    'frozen',
    'sleeping',
    'queued',
    'started',
    'running',
    'admin',
    'checking',
    'ordering',
    'waiting',
    'delayed',
    'ready',
  ],
  warn: [
    'reconnecting',
    'draining',
    'drained',
    'silent',
    'retrying',
    'warning',
    'degraded',
    'recent errors',
    'paused',
    'stopping',
  ],
  bad: [
    'dead',
    'failing',
    'failed',
    'expired',
    'critical',
    'error',
    'timed out',
    'down',
    'unhealthy',
    'refused',
    'away',
    'missing',
  ],
});

/** Labels for API states whose names are not self-explanatory. */
const LABELS = new Map([
  ['away', 'unavailable'],
  ['refused', 'rejected'],
]);

/**
 * A state, as a word and a colour.
 * @param {{ state: string }} props
 */
export function Badge({ state }) {
  const tone = TONES.find(([, states]) => states.includes(state))?.[0] ?? 'muted';
  return html`<span class="badge ${tone}">${LABELS.get(state) ?? state}</span>`;
}

/**
 * The state of a function. A paused one can also be active or failing, since synchronous calls go on.
 * @param {{ state: string, isPaused?: boolean }} props
 */
export function FunctionBadges({ state, isPaused }) {
  return html`<span><${Badge} state=${state} />${isPaused && html` <${Badge} state="paused" />`}</span>`;
}
