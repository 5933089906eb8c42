import { Field } from '../../components/Field.js';
import { request } from '../../lib/api.js';
import { executionState, statusQuery } from '../../lib/executions.js';
import { html } from '../../lib/html.js';
import { BulkDialog } from './BulkDialog.js';
import { LatestNotice, ResumeChoices, resumeOptions } from './ResumeChoices.js';

const FAILED = ['failed', 'expired'];

/** @type {import('./BulkDialog.js').Action['send']} */
const resume = (path, fields) => request('POST', `${path}/resume`, resumeOptions(fields));

/** @type {import('./BulkDialog.js').Action[]} */
const ACTIONS = [
  {
    label: 'Retry all',
    noun: 'job',
    done: 'retried',
    statuses: FAILED,
    applies: ({ workflow, retriedAs }) => !workflow && !retriedAs,
    send: (path) => request('POST', `${path}/retry`),
    view: () => html`<p>Each job runs again with the same payload, as a new execution. Fix the cause first.</p>`,
  },
  {
    label: 'Resume all',
    noun: 'workflow',
    done: 'resumed',
    statuses: FAILED,
    applies: ({ workflow }) => Boolean(workflow),
    send: resume,
    view: ResumeChoices,
  },
  {
    label: 'Move all to latest code',
    noun: 'waiting workflow',
    done: 'moved',
    statuses: ['running'],
    needsStatus: true,
    applies: (execution) => executionState(execution) === 'waiting',
    send: resume,
    view: LatestNotice,
  },
  {
    label: 'Cancel all',
    noun: 'execution',
    done: 'cancelled',
    statuses: ['accepted', 'queued', 'running'],
    isCancel: true,
    applies: () => true,
    send: (path) => request('DELETE', path),
    view: () => html`
      <p>The selected executions are cancelled, and cannot be retried or resumed. Work that arrives after this count is kept.</p>
      <${Field} label="Type the number selected to confirm" name="typed" inputmode="numeric" required />
    `,
  },
];

/**
 * The actions on all executions that match the filter of the list, on any of its pages.
 * @param {{ space: string, filter: Fields, onChanged: () => void }} props
 */
export function BulkActions({ space, filter, onChanged }) {
  const { status } = statusQuery(filter.status);
  return ACTIONS.filter((action) => (status ? action.statuses.includes(status) : !action.needsStatus)).map(
    (action) => html`
      <${BulkDialog} key="${action.label}/${filter.function}/${filter.status}" action=${action} space=${space} filter=${filter}
        onChanged=${onChanged} />
    `,
  );
}
