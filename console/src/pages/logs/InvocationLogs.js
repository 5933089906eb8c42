import { Card } from '../../components/Card.js';
import { html } from '../../lib/html.js';
import { pageUrl, spacePath, withQuery } from '../../lib/paths.js';
import { useResource } from '../../lib/resource.js';
import { LINES_MAX, StoredLines, truncatedAt } from './StoredLines.js';

const INTERVAL_MS = 2000;

/**
 * What an invocation wrote. It is read from the disks, since followed logs have only the last lines.
 * @param {{ space: string, functionId: string, invocation: string, isRunning?: boolean }} props
 */
export function InvocationLogs({ space, functionId, invocation, isRunning }) {
  const path = spacePath(space, 'functions', functionId, 'logs');
  /** @type {Resource<LogLine[]>} */
  const found = useResource(withQuery(path, { invocation, limit: LINES_MAX }), isRunning ? INTERVAL_MS : undefined);
  const all = pageUrl(space, ['logs'], { function: functionId, invocation });
  return html`
    <${Card} title="Logs" actions=${html`<button onClick=${found.reload}>Refresh</button>`}>
      <${StoredLines} found=${found}>
        <p class="muted">No lines. The invocation printed nothing, or its lines are no longer kept.</p>
      <//>
      ${truncatedAt(found) && html`<p class="muted">These are its last lines. <a href=${all}>Search all of them</a></p>`}
    <//>
  `;
}
