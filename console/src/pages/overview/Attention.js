import { formatCount, formatDuration, plain } from '../../lib/format.js';
import { functionsOf, scheduleFault } from '../../lib/health.js';
import { html } from '../../lib/html.js';
import { hasLostStore } from '../../lib/nodes.js';
import { pageUrl } from '../../lib/paths.js';
import { Problems } from './Problems.js';
import { functionProblem, releaseProblem } from './application-problems.js';

const QUEUE_AGE_MS_MAX = 300_000;
const MEMORY_SHARE_MAX = 0.9;
const FUNCTION_CHECKS = ['workloads', 'calls', 'background_work', 'resources'];

/** @typedef {{ space: string, activity: Api['Activity'], applications: Resource<Application[]> }} AttentionProps */

/**
 * What is wrong with nodes, functions and applications, or that nothing is.
 * @param {AttentionProps & { findings?: Api['Finding'][], more?: Problem[] }} props
 */
export function Attention({ space, activity, applications, findings = [], more = [] }) {
  const problems = [
    ...findApplicationProblems(space, activity, applications, findings),
    ...findProblems(space, activity),
    ...more,
  ];
  if (problems.length > 0) return html`<${Problems} problems=${problems} />`;
  // Otherwise the page names the nodes whose data it lacks.
  const isComplete = activity.missing.length === 0 && !activity.gaps?.length;
  return applications.data && isComplete && html`<p class="notice good">Nothing needs attention.</p>`;
}

/**
 * The problems of releases, and of all functions, whether they have an application or not.
 * @param {string} space
 * @param {Api['Activity']} activity
 * @param {Resource<Application[]>} applications
 * @param {Api['Finding'][]} findings
 * @returns {Problem[]}
 */
function findApplicationProblems(space, activity, { data = [], error }, findings) {
  const owned = data.flatMap((application) =>
    functionsOf(application, activity).map((row) => ({ ...row, application })),
  );
  /** @type {Map<string, FunctionRow>} */
  const others = new Map(activity.functions.map((it) => [`${it.space}/${it.functionId}`, { ...it, activity: it }]));
  // Errors come first, and a function's row keeps the finding that is set last.
  for (const finding of findings.filter(({ check }) => FUNCTION_CHECKS.includes(check)).reverse()) {
    const row = { space: finding.space ?? '', functionId: finding.subject?.replace('function/', '') ?? '', finding };
    const name = `${row.space}/${row.functionId}`;
    others.set(name, { ...others.get(name), ...row });
  }
  for (const row of owned) others.delete(`${row.space}/${row.functionId}`);
  const problems = [
    ...owned.map((row) => functionProblem(space, row, row.application.name)),
    ...[...others.values()].map((row) => functionProblem(space, row)),
    ...findings
      .filter(({ check }) => check === 'schedules')
      .map((finding) => ({ ...scheduleFault(finding), url: pageUrl(finding.space ?? space, ['schedules']) })),
    ...data.map((application) => releaseProblem(space, application)),
  ].flatMap((problem) => problem ?? []);
  if (error) {
    const url = pageUrl(space, ['applications']);
    problems.push({ level: 'warning', text: 'Applications were not checked', detail: plain(error.message), url });
  }
  return problems;
}

/**
 * @param {string} space
 * @param {Api['Activity']} activity
 * @returns {Generator<Problem>}
 */
function* findProblems(space, { atMs, nodes, functions, deadLetters }) {
  for (const node of nodes) {
    const url = pageUrl(space, ['cluster']);
    if (node.state !== 'alive') {
      yield {
        level: ['draining', 'drained'].includes(node.state) ? 'warning' : 'critical',
        text: `Node ${node.name} is ${node.state}`,
        url,
      };
    } else if (hasLostStore(node)) {
      yield { level: 'critical', text: `Node ${node.name} cannot reach the config store`, url };
    } else if (node.memoryUsedMb > node.memoryMaxMb * MEMORY_SHARE_MAX) {
      yield { level: 'warning', text: `Node ${node.name} is low on memory for new instances`, url };
    }
    if (node.problem && node.state === 'alive') {
      yield {
        level: 'critical',
        text: `Node ${node.name} is receiving less traffic`,
        detail: plain(node.problem),
        url,
      };
    }
    if (node.deliveryProblem) {
      yield {
        level: 'critical',
        text: `Node ${node.name} cannot deliver events`,
        detail: plain(node.deliveryProblem),
        url,
      };
    }
  }
  for (const entry of functions) {
    const name = entry.space === space ? entry.functionId : `${entry.space}/${entry.functionId}`;
    if (entry.failedWorkflowsLastHour > 0) {
      yield {
        level: 'warning',
        text: `Workflows of ${name} failed`,
        detail: `${formatCount(entry.failedWorkflowsLastHour)} in the last hour`,
        url: pageUrl(entry.space, ['executions'], { function: entry.functionId, status: 'failed' }),
      };
    }
    if (entry.queue && atMs - entry.queue.oldestAtMs > QUEUE_AGE_MS_MAX) {
      const detail = `the oldest has waited ${formatDuration(atMs - entry.queue.oldestAtMs)}`;
      yield { level: 'warning', text: `Deliveries to ${name} are waiting`, detail, url: pageUrl(space, ['queues']) };
    }
  }
  if (deadLetters) {
    yield {
      level: 'warning',
      text: 'Events were not delivered',
      detail: formatCount(deadLetters, 'dead letter'),
      url: pageUrl(space, ['dead-letters']),
    };
  }
}
