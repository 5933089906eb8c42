// Paths of the API, and addresses of pages.

import { isAdmin } from './session.js';

/** @typedef {Record<string, string | number | undefined>} Query */

/** @param {string[]} segments */
const join = (segments) => segments.map(encodeURIComponent).join('/');

/**
 * Appends the parameters that have a value.
 * @param {string} path
 * @param {Query} query
 */
export function withQuery(path, query) {
  const given = Object.entries(query).filter(([, value]) => value !== undefined && value !== '');
  return given.length ? `${path}?${new URLSearchParams(given.map(([name, value]) => [name, String(value)]))}` : path;
}

/** @param {string[]} segments the space, and what is below it */
export const spacePath = (...segments) => `/v1/spaces/${join(segments)}`;

/**
 * The most that the user may monitor: the cluster for admins, otherwise the space.
 * @param {string} space
 */
export const widestPath = (space) => (isAdmin() ? '/v1/cluster' : spacePath(space));

/**
 * The address of a page.
 * @param {string} space
 * @param {string[]} segments
 * @param {Query} [query]
 */
export const pageUrl = (space, segments, query) => withQuery(`#/${join(segments)}`, { space, ...query });

/** The relative time ranges, by their value in the URL parameter `last`. */
export const TIME_PRESETS = [
  { name: '15m', label: 'Last 15 minutes', ms: 900_000 },
  { name: '1h', label: 'Last hour', ms: 3_600_000 },
  { name: '24h', label: 'Last 24 hours', ms: 86_400_000 },
  { name: '7d', label: 'Last 7 days', ms: 604_800_000 },
];

/** @param {string} [last] */
function presetStartMs(last) {
  const preset = TIME_PRESETS.find(({ name }) => name === last);
  return preset && String(Date.now() - preset.ms);
}

/**
 * The time range of a search. The filter is in whole seconds. A preset depends on the clock, so call this when sending a
 * request, not when rendering.
 * @param {Fields} query
 */
export const searchPeriod = ({ last, fromMs, toMs }) => ({
  sinceMs: fromMs || presetStartMs(last),
  untilMs: toMs && String(Number(toMs) + 999),
});
