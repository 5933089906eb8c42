import { Card } from '../../components/Card.js';
import { Pending } from '../../components/Pending.js';
import { Time } from '../../components/Time.js';
import { hasEnded } from '../../lib/executions.js';
import { excerpt } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { pageUrl, spacePath, withQuery } from '../../lib/paths.js';
import { useResource } from '../../lib/resource.js';
import { InvocationTable } from './InvocationTable.js';
import { Operations } from './Operations.js';

const INTERVAL_MS = 2000;
const PAGE_LEN = 100;

/** The API returns this many invocations at most. */
const INVOCATIONS_MAX = 100;

/**
 * One page of a workflow's operations, and its invocations.
 * @param {{ execution: Api['Execution'], after?: string }} props
 */
export function Timeline({ execution, after }) {
  const { space, id } = execution;
  const path = withQuery(spacePath(space, 'executions', id, 'operations'), { after, limit: PAGE_LEN });
  // The interval changes when the workflow ends, which reads the timeline a last time.
  /** @type {Resource<Api['Timeline']>} */
  const resource = useResource(path, hasEnded(execution) ? undefined : INTERVAL_MS);
  const { operations, invocations = [], resumptions = [], next } = resource.data ?? {};
  const pager = html`
    <nav class="row" aria-label="Pages">
      ${after && html`<a href=${pageUrl(space, ['executions', id])}>First operations</a>`}
      ${next != null && html`<a href=${pageUrl(space, ['executions', id], { after: next })}>Later operations</a>`}
    </nav>
  `;
  const failed = invocations.filter(({ error }) => error);
  const isCut = execution.attemptsMade > invocations.length && invocations.length >= INVOCATIONS_MAX;
  return html`
    <${Card} title="Timeline" actions=${(after || next != null) && pager}>
      <${Pending} resource=${resource} />
      ${operations && html`<${Operations} execution=${execution} operations=${operations} onChanged=${resource.reload} />`}
      ${resumptions.map(({ atMs, error }) => html`<p class="muted multiline">Resumed at <${Time} at=${atMs} />${error && ` after ${excerpt(error)}`}</p>`)}
    <//>
    ${
      failed.length > 0 &&
      html`
      <${Card} title="Failed invocations">
        <p class="muted">The function did not respond. The next invocation continues from the last checkpoint.</p>
        <${InvocationTable} label="Failed invocations" execution=${execution} rows=${newestFirst(failed)} />
      <//>
    `
    }
    ${
      invocations.length > 0 &&
      html`
      <${Card} title=${isCut ? `The last ${invocations.length} of ${execution.attemptsMade} invocations` : 'Invocations'}>
        <${InvocationTable} label="Invocations" execution=${execution} rows=${newestFirst(invocations)} />
      <//>
    `
    }
  `;
}

/** @param {Api['TimelineInvocation'][]} invocations */
const newestFirst = (invocations) => invocations.map((row) => ({ ...row, invocation: row.id })).reverse();
