import { formatCount } from './format.js';

/** A node hears from a healthy store every few seconds. */
const STALENESS_SECONDS_MAX = 15;

/** @param {Api['NodeActivity']} node */
export const hasLostStore = (node) => node.storeStalenessSeconds > STALENESS_SECONDS_MAX;

/**
 * The measured load of a node's processors, and what the limits of its busy instances add up to.
 * @param {Api['NodeProcessors']} processors
 */
export function describeProcessors({ total, asked, pressurePercent, saturated }) {
  const measured = `${formatCount(total, 'CPU')}, ${pressurePercent}% busy${saturated ? ' (saturated)' : ''}`;
  const instances = asked > 0 ? `busy instances may use ${formatCount(asked, 'CPU')}` : 'no instance is busy';
  return `${measured} · ${instances}${saturated && asked === 0 ? ', so the load comes from other processes' : ''}`;
}
