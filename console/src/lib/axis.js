// Scales and labels for chart axes.

import { formatRate } from './format.js';

const DAY_MS = 86_400_000;
/** Each of these also has a round half, for the middle tick. */
const ROUND_FACTORS = [1, 2, 3, 4, 6, 8, 10];
/** Rates are shown with two decimals, so a smaller scale would have wrong labels. */
const AXIS_MAX_MIN = 0.1;

/**
 * The top of a value axis: a round number that is at least `peak`.
 * @param {number} peak
 */
export function axisMax(peak) {
  if (peak <= 0) return 1;
  const magnitude = 10 ** Math.floor(Math.log10(peak));
  const factor = ROUND_FACTORS.find((candidate) => candidate * magnitude >= peak) ?? 10;
  return Math.max(AXIS_MAX_MIN, factor * magnitude);
}

/**
 * A label on a time axis that covers `spanMs`.
 * @param {Date} date
 * @param {number} spanMs
 */
export function formatTick(date, spanMs) {
  if (spanMs > 2 * DAY_MS) return date.toLocaleDateString('en', { month: 'short', day: 'numeric' });
  return date.toTimeString().slice(0, spanMs < 600_000 ? 8 : 5);
}

/**
 * A label on a duration axis. Rounding to minutes would mislabel the grid lines.
 * @param {number} ms
 */
export const formatDurationTick = (ms) => (ms < 1000 ? `${formatRate(ms)} ms` : `${formatRate(ms / 1000)} s`);
