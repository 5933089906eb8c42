// What is wrong with functions and applications, and since when.

import { formatCount } from './format.js';
import { countInstances, errorShare, functionState, hasFailedLately, isFailing } from './functions.js';

/** @typedef {Pick<Problem, 'level' | 'text' | 'detail'> & Pick<FailingFunction, 'symptom'>} Fault */

/**
 * What is wrong with a function, if anything. The live data shows a problem sooner, but a finding of `hearth doctor` also
 * covers crash loops, failed starts and background work, and has the cause.
 * @param {string} name
 * @param {FunctionRow} row
 * @returns {Fault | undefined}
 */
export function findFault(name, { activity, copies, finding }) {
  const live = findLiveFault(name, activity, copies);
  if (!finding) return live;
  const detail = finding.problem;
  const symptom = ['calls', 'background_work'].includes(finding.check) ? 'calls' : 'instances';
  // The live data has the current error rate, and the page reads the cause of failed calls itself.
  if (live?.level === 'critical') return symptom === 'calls' ? live : { ...live, detail };
  const isError = finding.severity === 'error';
  const text = `${name} is ${isError ? 'failing' : 'degraded'}`;
  return { level: isError ? 'critical' : 'warning', text, detail, symptom };
}

/**
 * A finding of the check `schedules`.
 * @param {Api['Finding']} finding
 * @returns {Fault}
 */
export function scheduleFault({ subject, problem }) {
  const text = `Schedule ${subject?.replace('schedule/', '')} needs attention`;
  return { level: 'warning', text, detail: problem, symptom: 'calls' };
}

/**
 * @param {string} name
 * @param {Api['FunctionActivity']} [activity]
 * @param {number} [copies]
 * @returns {Fault | undefined}
 */
function findLiveFault(name, activity, copies) {
  const state = functionState(activity, copies);
  const { all, unhealthy } = countInstances(activity);
  if (state === 'down' && copies === undefined)
    return { level: 'critical', text: `${name} is down`, detail: 'its instances fail to start', symptom: 'instances' };
  if (['down', 'unhealthy', 'degraded'].includes(state)) {
    const detail = copies
      ? `${all} of ${formatCount(copies, 'instance')} running`
      : `${unhealthy} of ${formatCount(all, 'instance')} failing the health check`;
    const level = state === 'degraded' ? 'warning' : 'critical';
    return { level, text: `${name} is ${state}`, detail, symptom: 'instances' };
  }
  // The only calls of a worker are the checks of releases.
  if (!activity || copies !== undefined) return undefined;
  if (state === 'failing') {
    const detail = `${Math.round(errorShare(activity.rates) * 100)}% error rate`;
    return { level: 'critical', text: `${name} is failing`, detail, symptom: 'calls' };
  }
  if (!hasFailedLately(activity)) return undefined;
  const detail = `${formatCount(activity.errorsLastHour)} of ${formatCount(activity.callsLastHour, 'call')}`;
  return { level: 'warning', text: `${name} failed in the last hour`, detail, symptom: 'earlier calls' };
}

/**
 * The functions that an application has in service, with what they are doing.
 * @param {Application} application
 * @param {Api['Activity']} [activity]
 */
export function functionsOf({ space, functions = {}, workers, findings = [] }, activity) {
  const inSpace = activity?.functions.filter((entry) => entry.space === space);
  const byId = new Map(inSpace?.map((entry) => [entry.functionId, entry]));
  return Object.entries(functions).map(([functionId, version]) => ({
    space,
    functionId,
    version,
    activity: byId.get(functionId),
    copies: workers.get(functionId),
    finding: findings.find(({ subject }) => subject === `function/${functionId}`),
  }));
}

/**
 * An application is as well as its worst function.
 * @param {Application} application
 * @param {Api['Activity']} [activity]
 */
export function applicationHealth(application, activity) {
  if (!application.release) return { state: 'not deployed', faults: [] };
  if (!activity) return { state: 'unknown', faults: [] };
  const { schedules = [], findings = [] } = application;
  const ofSchedules = findings.filter(({ subject }) => schedules.some((id) => subject === `schedule/${id}`));
  const faults = functionsOf(application, activity)
    .flatMap((row) => findFault(row.functionId, row) ?? [])
    .concat(ofSchedules.map(scheduleFault))
    .sort((left, right) => left.level.localeCompare(right.level));
  if (faults.some(({ level }) => level === 'critical')) return { state: 'failing', faults };
  if (faults.some(({ symptom }) => symptom !== 'earlier calls')) return { state: 'degraded', faults };
  return { state: faults.length > 0 ? 'recent errors' : 'healthy', faults };
}

/**
 * The last release that has ended, if it failed.
 * @param {Application} application
 */
export function failedRelease({ releases }) {
  const last = releases.find(({ status }) => status !== 'checking');
  return last?.status === 'failed' ? last : undefined;
}

/**
 * The first of the failing steps at the end of a history. Steps without calls do not interrupt them.
 * @param {Api['CallHistory']} history
 * @returns {{ atMs?: number, followsSuccess: boolean }}
 */
export function findOnset({ startMs, stepMs, steps }) {
  const lastFailing = steps.findLastIndex(isFailing);
  const lastGood = steps.findLastIndex((step, at) => at < lastFailing && step.callsPerSecond > 0 && !isFailing(step));
  const first = steps.findIndex((step, at) => at > lastGood && isFailing(step));
  return { atMs: first < 0 ? undefined : startMs + first * stepMs, followsSuccess: lastGood >= 0 };
}
