// The lines of "Needs attention" that the overview and the page of an application share.

import { excerpt, formatTime } from '../../lib/format.js';
import { failedRelease, findFault } from '../../lib/health.js';
import { pageUrl } from '../../lib/paths.js';

/** After a revert, `hearth up` makes no release, so the failed one would stay the last for ever. */
const FAILED_RELEASE_AGE_MS_MAX = 86_400_000;

/**
 * @param {string} shownSpace
 * @param {FunctionRow} row
 * @param {string} [application]
 * @returns {Problem | undefined}
 */
export function functionProblem(shownSpace, row, application) {
  const { space, functionId } = row;
  const fault = findFault(space === shownSpace ? functionId : `${space}/${functionId}`, row);
  if (!fault) return undefined;
  // A finding names the application itself.
  const isFinding = fault.detail === row.finding?.problem;
  return {
    ...fault,
    detail: application && !isFinding ? `${fault.detail}, in the application ${application}` : fault.detail,
    url: pageUrl(space, ['functions', functionId]),
    subject: { space, functionId, symptom: fault.symptom },
  };
}

/**
 * @param {string} shownSpace
 * @param {Application} application
 * @returns {Problem | undefined}
 */
export function releaseProblem(shownSpace, application) {
  const { space, name } = application;
  const failed = failedRelease(application);
  if (!failed || Date.now() - failed.createdAtMs > FAILED_RELEASE_AGE_MS_MAX) return undefined;
  return {
    level: 'warning',
    text: `Release ${failed.number} of ${space === shownSpace ? name : `${space}/${name}`} failed`,
    detail: `${formatTime(new Date(failed.createdAtMs))}: ${excerpt(failed.error ?? '')}`,
    url: pageUrl(space, ['applications', name]),
  };
}
