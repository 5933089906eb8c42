import { Gaps } from '../../components/Gaps.js';
import { Pending } from '../../components/Pending.js';
import { html } from '../../lib/html.js';
import { useCombined } from '../../lib/resource.js';
import { useScrollToEnd } from '../../lib/scroll.js';
import { useRef } from '../../vendor/hooks.js';
import { LogEntries } from '../function/LogEntry.js';
import { findCalls } from './search.js';

/**
 * The lines that a search of the nodes' disks has found, scrolled to the newest. Without lines it shows its children.
 * @param {{ space: string, found: Resource<import('./search.js').FoundLines>, withFunction?: boolean, children: Children }} props
 */
export function StoredLines({ space, found, withFunction, children }) {
  const { lines, missingNodes, dropped, isCut } = found.data ?? {};
  const inputs = [space, lines?.length, lines?.[0]?.at_ms, lines?.at(-1)?.at_ms];
  // Without the calls, the lines still link to them by ID.
  const { data } = useCombined(inputs, (signal) => findCalls(space, lines ?? [], signal));
  // Keep the previous calls while new ones load, so that followed lines do not flicker.
  const calls = useRef(data);
  calls.current = data ?? calls.current;
  const box = useScrollToEnd();
  const log = html`
    <div class="logs" ref=${box} role="log" aria-label="Logs" aria-live="off" tabindex="0">
      <${LogEntries} space=${space} lines=${lines} calls=${calls.current} withFunction=${withFunction} />
    </div>
  `;
  return html`
    <${Pending} resource=${found} />
    <${Gaps} noun="line" missingNodes=${missingNodes?.join(', ')} dropped=${dropped} />
    ${isCut && html`<p class="notice warn">Some of these calls wrote more lines than a page shows. Download has all of them.</p>`}
    ${lines && (lines.length > 0 ? log : children)}
  `;
}
