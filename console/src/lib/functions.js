// What the pages say about a function.

import { isObject, writeJson } from './json.js';

/** A function is failing if at least this share of its calls does. */
const FAILING_SHARE = 0.05;

/** Credentials of other clouds, and the headers of a webhook. */
const CREDENTIAL =
  /^provider\.(awsSecretAccessKey|awsSessionToken|functionKey|key|serviceAccountKey\.private_key|headers\.[^.]+)$/;

/** @param {Api['CallRates']} rates */
export const errorShare = (rates) => Math.min(1, rates.callsPerSecond && rates.errorsPerSecond / rates.callsPerSecond);

/**
 * Also finds a function that is called too rarely to be failing now.
 * @param {Api['FunctionActivity']} activity
 */
export const hasFailedLately = ({ errorsLastHour, callsLastHour }) => errorsLastHour / callsLastHour >= FAILING_SHARE;

/** @param {Api['CallRates']} rates */
export const isFailing = (rates) => errorShare(rates) >= FAILING_SHARE;

/**
 * The instances on all nodes.
 * @param {Api['FunctionActivity']} [activity]
 */
export function countInstances(activity) {
  const count = { all: 0, unhealthy: 0 };
  for (const { warm, frozen, unhealthy = 0 } of Object.values(activity?.nodes ?? {})) {
    count.all += warm + frozen;
    count.unhealthy += unhealthy;
  }
  return count;
}

/**
 * The copies that a worker should have; `undefined` for other functions.
 * @param {Api['Function']} [record]
 */
export function workerCopies(record) {
  const { worker, scaling } = /** @type {Record<string, any>} */ (record ?? {});
  return worker ? /** @type {number} */ (scaling?.min ?? 1) : undefined;
}

/**
 * @param {Api['FunctionActivity']} [activity]
 * @param {number} [copies] of a worker, how many it should have
 */
export function functionState(activity, copies) {
  const { all, unhealthy } = countInstances(activity);
  if (copies !== undefined) {
    if (all < copies) return all === 0 ? 'down' : 'degraded';
    return all > 0 ? 'running' : 'idle';
  }
  if (!activity) return 'idle';
  if (isFailing(activity.rates)) return 'failing';
  if (activity.cannotStart && all === 0) return 'down';
  if (unhealthy > 0) return unhealthy < all ? 'degraded' : 'unhealthy';
  if (activity.rates.callsPerSecond > 0) return 'active';
  const placements = Object.values(activity.nodes);
  if (placements.some(({ warm }) => warm > 0)) return 'warm';
  if (placements.some(({ frozen, sleeping = 0 }) => frozen > sleeping)) return 'frozen';
  return all > 0 ? 'sleeping' : 'idle';
}

/** @param {Api['Placement']} placement */
export const describeInstances = ({ warm, frozen, sleeping = 0, unhealthy }) =>
  Object.entries({ warm, frozen: frozen - sleeping, sleeping })
    .filter(([, count]) => count > 0)
    .map(([state, count]) => `${count} ${state}`)
    .join(', ') + (unhealthy ? ` (${unhealthy} unhealthy)` : '');

/**
 * What a function runs: its image, command or address.
 * @param {Api['Function']} record
 * @returns {string}
 */
export function describeSource(record) {
  const provider = /** @type {Record<string, any>} */ (record.provider);
  const command = provider.command?.map((/** @type {any} */ word) => word.template ?? word).join(' ');
  return provider.image ?? command ?? provider.url ?? provider.arn ?? record.type;
}

/**
 * The settings of a record by their paths, such as `limits.memoryMb`.
 * @param {object} record
 * @returns {Fields}
 */
export function flattenSettings(record, prefix = '') {
  const entries = Object.entries(record).flatMap(([name, value]) => {
    if (!prefix && ['space', 'functionId', 'version', 'pausedAtMs', 'resumedAtMs'].includes(name)) return [];
    // With its defaults it is an empty object, which has no paths.
    if (!prefix && name === 'durable' && value)
      return [[name, 'true'], ...Object.entries(flattenSettings(value, 'durable.'))];
    if (isObject(value)) return Object.entries(flattenSettings(value, `${prefix}${name}.`));
    return [[prefix + name, typeof value === 'string' ? value : writeJson(value)]];
  });
  return Object.fromEntries(entries);
}

/**
 * The value of a setting, unless it is a credential. Those are shown only in the editor.
 * @param {string} name
 * @param {string} [value]
 */
export const showSetting = (name, value) =>
  value === undefined ? 'not set' : CREDENTIAL.test(name) ? 'hidden' : value;

/**
 * The settings in which two records differ.
 * @param {object} from
 * @param {object} to
 * @returns {Fields}
 */
export function changedSettings(from, to) {
  const [before, after] = [flattenSettings(from), flattenSettings(to)];
  const changed = Object.keys({ ...before, ...after }).filter((name) => before[name] !== after[name]);
  return Object.fromEntries(
    changed.map((name) => [name, `${showSetting(name, before[name])} → ${showSetting(name, after[name])}`]),
  );
}
