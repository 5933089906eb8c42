// Reads applications, with what their health and their charts depend on.

import { workerCopies } from './functions.js';
import { spacePath } from './paths.js';
import { readBody } from './resource.js';

/**
 * The applications of a space, or those that pass a test.
 * @param {string} space
 * @param {AbortSignal} signal
 * @param {(application: Api['ApplicationView']) => boolean} [isWanted]
 */
export async function readApplications(space, signal, isWanted = () => true) {
  /** @type {Api['Applications']} */
  const { applications } = await readBody(spacePath(space, 'applications'), signal);
  return completeApplications(space, applications.filter(isWanted), signal);
}

/**
 * Adds the releases, the workers and the findings.
 * @param {string} space
 * @param {Api['ApplicationView'][]} views
 * @param {AbortSignal} signal
 * @returns {Promise<Application[]>}
 */
export async function completeApplications(space, views, signal) {
  if (views.length === 0) return [];
  /** @type {Api['Functions']} */
  const { functions } = await readBody(spacePath(space, 'functions'), signal);
  const workerIds = new Set(
    functions.filter((record) => workerCopies(record) !== undefined).map((it) => it.functionId),
  );
  const pausedIds = functions.filter((record) => record.pausedAtMs).map((it) => it.functionId ?? '');
  // The page is useful without findings, so a failed check must not hide it.
  const { findings = [] } = await readBody(spacePath(space, 'findings'), signal).catch(() => ({}));
  const applications = [];
  for (const view of views) {
    const { releases } = await readBody(spacePath(space, 'applications', view.name, 'releases'), signal);
    const workers = new Map();
    // The current record of an application's worker asks for no copies. The version in service has their number.
    for (const [id, version] of Object.entries(view.functions ?? {}).filter(([id]) => workerIds.has(id))) {
      const published = await readBody(spacePath(space, 'functions', id, 'versions', String(version)), signal);
      workers.set(id, workerCopies(published.function));
    }
    applications.push({ ...view, releases, workers, pausedIds, findings });
  }
  return applications;
}

/**
 * @param {Api['ApplicationView']} application
 * @param {string} functionId
 */
export const hasFunction = ({ functions = {} }, functionId) => Object.hasOwn(functions, functionId);

/**
 * The copies that a function should have if it is a worker, by itself or in one of the applications.
 * @param {Api['Function']} record
 * @param {Application[]} [applications]
 */
export function expectedCopies(record, applications) {
  const id = record.functionId ?? '';
  return applications?.find((it) => hasFunction(it, id))?.workers.get(id) ?? workerCopies(record);
}

/**
 * @param {Application[]} [applications]
 * @returns {ReleaseMark[]}
 */
export const releaseMarks = (applications = []) =>
  applications.flatMap(({ name, releases }) =>
    releases.map(({ number, createdAtMs, status }) => ({
      application: name,
      number,
      atMs: createdAtMs,
      hasFailed: status === 'failed',
    })),
  );
