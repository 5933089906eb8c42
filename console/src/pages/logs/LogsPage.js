import { Card } from '../../components/Card.js';
import { Empty } from '../../components/Empty.js';
import { Filter } from '../../components/Filter.js';
import { Page } from '../../components/Page.js';
import { Pager } from '../../components/Pager.js';
import { formatCount, plain } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { olderUntilMs, pageUrl, searchPeriod } from '../../lib/paths.js';
import { useCombined } from '../../lib/resource.js';
import { StoredLines } from './StoredLines.js';
import { searchFailedLines, searchLines } from './search.js';

const FAILED = 'failed';

/**
 * Searches the stored output of one function or of all.
 * @param {Route} route
 */
export function LogsPage({ space, query }) {
  const { function: functionId, invocation, search, status, fromMs, toMs, untilMs } = query;
  const filter = { function: functionId, invocation, search, status, fromMs, toMs };
  const selection = { functionId, invocation, search, ...searchPeriod(query) };
  const find = status === FAILED ? searchFailedLines : searchLines;
  const found = useCombined([space, selection, status], (signal) => find(space, selection, signal));
  const { olderMs, failedCalls } = found.data ?? {};
  const older = olderMs && pageUrl(space, ['logs'], { ...filter, untilMs: olderUntilMs(olderMs, untilMs) });
  const all = pageUrl(space, ['logs'], { ...filter, invocation: undefined });
  const empty =
    untilMs || Object.values(filter).some(Boolean)
      ? html`<${Empty} title="No matching log lines">Nodes keep logs for 7 days by default.<//>`
      : html`<${Empty} title="No logs yet" command="hearth invoke hello">Invoke a function to see its output here:<//>`;
  return html`
    <${Page} title="Logs" about="Space: ${space}" actions=${html`<button onClick=${found.reload}>Refresh</button>`}>
      <${Card}>
        <${Filter} space=${space} page="logs" filter=${filter} statuses=${[FAILED]} searchLabel="Text" withPeriod />
        ${invocation && html`<p>Written during invocation <code>${plain(invocation)}</code>. <a href=${all}>Show all</a></p>`}
        ${!!failedCalls && html`<p class="muted">Written during ${formatCount(failedCalls, 'failed call')}.${older && ' Select “Older” for earlier calls.'}</p>`}
        <${StoredLines} space=${space} found=${found} withFunction=${!functionId}>${empty}<//>
        <${Pager} newest=${untilMs && pageUrl(space, ['logs'], filter)} older=${older} />
      <//>
    <//>
  `;
}
