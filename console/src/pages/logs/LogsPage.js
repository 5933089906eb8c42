import { ActionButton } from '../../components/ActionButton.js';
import { Card } from '../../components/Card.js';
import { Empty } from '../../components/Empty.js';
import { Filter } from '../../components/Filter.js';
import { Page } from '../../components/Page.js';
import { Pager } from '../../components/Pager.js';
import { downloadText } from '../../lib/download.js';
import { formatCount, plain } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { pageUrl, searchPeriod } from '../../lib/paths.js';
import { useCombined } from '../../lib/resource.js';
import { useState } from '../../vendor/hooks.js';
import { StoredLines } from './StoredLines.js';
import { searchFailedLines, searchLines } from './search.js';

const FAILED = 'failed';
const FOLLOW_INTERVAL_MS = 2000;
/** Finding the lines of failed calls takes one search per call. */
const FOLLOW_FAILED_INTERVAL_MS = 10_000;

/**
 * Searches the stored output of one function or of all.
 * @param {Route} route
 */
export function LogsPage({ space, query }) {
  const { function: functionId, invocation, search, status, last, fromMs, toMs, after } = query;
  const filter = { function: functionId, invocation, search, status, last, fromMs, toMs };
  const [wantsFollow, setWantsFollow] = useState(false);
  const canFollow = !toMs && !after;
  const isFollowing = wantsFollow && canFollow;
  const intervalMs = status === FAILED ? FOLLOW_FAILED_INTERVAL_MS : FOLLOW_INTERVAL_MS;
  const find = status === FAILED ? searchFailedLines : searchLines;
  const found = useCombined(
    [space, query],
    (signal) => find(space, { functionId, invocation, search, after, ...searchPeriod(query) }, signal),
    isFollowing ? intervalMs : undefined,
  );
  const { next, failedCalls } = found.data ?? {};
  const older = next && pageUrl(space, ['logs'], { ...filter, after: next });
  const all = pageUrl(space, ['logs'], { ...filter, invocation: undefined });
  const empty = older
    ? html`<${Empty} title="No matching lines in these calls">Earlier calls have not been searched yet.<//>`
    : after || Object.values(filter).some(Boolean)
      ? html`<${Empty} title="No matching log lines">Nodes keep logs for 7 days by default.<//>`
      : html`<${Empty} title="No logs yet" command="hearth invoke hello">Invoke a function to see its output here:<//>`;

  async function download() {
    const all = await find(space, { functionId, invocation, search, ...searchPeriod(query), isDownload: true });
    const gaps = [
      all.missingNodes.length > 0 && `Incomplete: lines of ${all.missingNodes.join(', ')} are missing.`,
      all.dropped > 0 && `Incomplete: nodes could not store ${formatCount(all.dropped, 'line')}.`,
      (all.next || all.isCut) && 'Incomplete: older lines match too. Select an earlier time range.',
    ].filter(Boolean);
    const text = gaps.map((gap) => `# ${gap}\n`).join('') + all.lines.map(formatLine).join('');
    downloadText(`${functionId || space}.log`, text);
    return [`Downloaded ${formatCount(all.lines.length, 'line')}.`, ...gaps].join(' ');
  }

  const actions = html`
    <button class=${isFollowing ? 'primary' : ''} aria-pressed=${isFollowing} disabled=${!canFollow}
      onClick=${() => setWantsFollow(!wantsFollow)}>Follow</button>
    <${ActionButton} label="Download" isQuery action=${download} />
    <button onClick=${found.reload}>Refresh</button>
  `;
  return html`
    <${Page} title="Logs" about="Space: ${space}" actions=${actions}>
      <${Card}>
        <${Filter} space=${space} page="logs" filter=${filter} statuses=${[FAILED]} searchLabel="Search logs" withPeriod />
        ${invocation && html`<p>Written during invocation <code>${plain(invocation)}</code>. <a href=${all}>Show all</a></p>`}
        ${!!failedCalls && html`<p class="muted">Written during ${formatCount(failedCalls, 'failed call')}.${older && ' Select “Older” for earlier calls.'}</p>`}
        <${StoredLines} space=${space} found=${found} withFunction=${!functionId}>${empty}<//>
        <${Pager} newest=${after && pageUrl(space, ['logs'], filter)} older=${older} />
      <//>
    <//>
  `;
}

/** @param {LogLine} line */
const formatLine = (line) =>
  `${new Date(line.at_ms).toISOString()} ${line.node} ${line.function_id} ${line.stream} ${plain(line.text, Infinity)}\n`;
