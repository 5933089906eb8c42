import { Card } from '../../components/Card.js';
import { Empty } from '../../components/Empty.js';
import { Filter } from '../../components/Filter.js';
import { Page } from '../../components/Page.js';
import { Pager } from '../../components/Pager.js';
import { plain } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { olderUntilMs, pageUrl, spacePath, withQuery } from '../../lib/paths.js';
import { useResource } from '../../lib/resource.js';
import { LINES_MAX, StoredLines, truncatedAt } from './StoredLines.js';

/**
 * Searches the stored output of one function or of all.
 * @param {Route} route
 */
export function LogsPage({ space, query }) {
  const { function: functionId, invocation, search, untilMs } = query;
  const filter = { function: functionId, invocation, search };
  const path = functionId ? spacePath(space, 'functions', functionId, 'logs') : spacePath(space, 'logs');
  /** @type {Resource<LogLine[]>} */
  const found = useResource(withQuery(path, { invocation, search, untilMs, limit: LINES_MAX }));
  const oldest = truncatedAt(found);
  const older = oldest && pageUrl(space, ['logs'], { ...filter, untilMs: olderUntilMs(oldest.at_ms, untilMs) });
  const all = pageUrl(space, ['logs'], { ...filter, invocation: undefined });
  const empty =
    untilMs || Object.values(filter).some(Boolean)
      ? html`<${Empty} title="No line matches">Nodes keep logs for 7 days by default.<//>`
      : html`<${Empty} title="No logs yet" command="hearth invoke hello">What functions print appears here. Call one:<//>`;
  return html`
    <${Page} title="Logs" about="Space ${space}" actions=${html`<button onClick=${found.reload}>Refresh</button>`}>
      <${Card}>
        <${Filter} space=${space} page="logs" filter=${filter} searchLabel="Text" />
        ${invocation && html`<p>Written during invocation <code>${plain(invocation)}</code>. <a href=${all}>Show all</a></p>`}
        <${StoredLines} found=${found} withFunction=${!functionId}>${empty}<//>
        <${Pager} newest=${untilMs && pageUrl(space, ['logs'], filter)} older=${older} />
      <//>
    <//>
  `;
}
