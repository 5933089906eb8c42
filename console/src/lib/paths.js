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

/**
 * The period of a search: that of the filter, which is in whole seconds, up to where the page begins.
 * @param {Fields} query
 */
export const searchPeriod = ({ fromMs, toMs, untilMs }) => ({
  sinceMs: fromMs,
  untilMs: untilMs || (toMs && String(Number(toMs) + 999)),
});

/**
 * The `untilMs` of the next page. The pages overlap by a millisecond, so that no record of it is skipped, unless that
 * would repeat the page.
 * @param {number} oldestMs the time of this page's oldest record
 * @param {string} [untilMs] that of this page
 */
export const olderUntilMs = (oldestMs, untilMs) => (oldestMs === Number(untilMs) ? oldestMs - 1 : oldestMs);
