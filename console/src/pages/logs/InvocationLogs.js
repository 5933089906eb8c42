import { Card } from '../../components/Card.js';
import { html } from '../../lib/html.js';
import { pageUrl } from '../../lib/paths.js';
import { useCombined } from '../../lib/resource.js';
import { StoredLines } from './StoredLines.js';
import { searchLines } from './search.js';

const INTERVAL_MS = 2000;

/**
 * What an invocation wrote. It is read from the disks, since followed logs have only the last lines.
 * @param {{ space: string, functionId: string, invocation: string, isRunning?: boolean }} props
 */
export function InvocationLogs({ space, functionId, invocation, isRunning }) {
  const selection = { functionId, invocation };
  const intervalMs = isRunning ? INTERVAL_MS : undefined;
  const found = useCombined([space, selection], (signal) => searchLines(space, selection, signal), intervalMs);
  const all = pageUrl(space, ['logs'], { function: functionId, invocation });
  return html`
    <${Card} title="Logs" actions=${html`<button onClick=${found.reload}>Refresh</button>`}>
      <${StoredLines} space=${space} found=${found}>
        <p class="muted">This invocation produced no output, or its logs have expired.</p>
      <//>
      ${found.data?.next && html`<p class="muted">Showing only the last lines. <a href=${all}>Search the full log</a></p>`}
    <//>
  `;
}
