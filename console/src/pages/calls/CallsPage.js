import { Card } from '../../components/Card.js';
import { Empty } from '../../components/Empty.js';
import { Filter } from '../../components/Filter.js';
import { Gaps } from '../../components/Gaps.js';
import { Page } from '../../components/Page.js';
import { Pager } from '../../components/Pager.js';
import { Pending } from '../../components/Pending.js';
import { html } from '../../lib/html.js';
import { pageUrl, searchPeriod, spacePath, withQuery } from '../../lib/paths.js';
import { readBody, useCombined } from '../../lib/resource.js';
import { CallTable } from './CallTable.js';

const PAGE_LEN = 50;

/** @param {Route} route */
export function CallsPage({ space, query }) {
  const { last, fromMs, toMs, after } = query;
  const selection = { function: query.function, status: query.status, search: query.search };
  const filter = { ...selection, last, fromMs, toMs };
  /** @type {Resource<Api['CallList']>} */
  const list = useCombined([space, query], (signal) =>
    readBody(
      withQuery(spacePath(space, 'calls'), { ...selection, ...searchPeriod(query), after, limit: PAGE_LEN }),
      signal,
    ),
  );
  const { calls, next, missingNodes, dropped } = list.data ?? {};
  const older = next && pageUrl(space, ['calls'], { ...filter, after: next });
  const empty =
    after || Object.values(filter).some(Boolean)
      ? html`<${Empty} title="No matching calls">Nodes keep calls for 7 days by default.<//>`
      : html`<${Empty} title="No calls yet" command="hearth invoke hello">Invoke a function to see its calls here:<//>`;
  return html`
    <${Page} title="Calls" about="Space: ${space}" actions=${html`<button onClick=${list.reload}>Refresh</button>`}>
      <${Card}>
        <${Filter} space=${space} page="calls" filter=${filter} statuses=${['failed']} searchLabel="Path, error or invocation ID" withPeriod />
        <${Pending} resource=${list} />
        <${Gaps} noun="call" missingNodes=${missingNodes?.join(', ')} dropped=${dropped} />
        <${CallTable} space=${space} calls=${calls}>${empty}<//>
        <${Pager} newest=${after && pageUrl(space, ['calls'], filter)} older=${older} />
      <//>
    <//>
  `;
}
