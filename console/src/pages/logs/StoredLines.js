import { Gaps } from '../../components/Gaps.js';
import { Pending } from '../../components/Pending.js';
import { html } from '../../lib/html.js';
import { useCombined } from '../../lib/resource.js';
import { useLayoutEffect, useRef } from '../../vendor/hooks.js';
import { LogEntry } from '../function/LogEntry.js';
import { findCalls } from './search.js';

/**
 * The lines that a search of the nodes' disks has found, scrolled to the newest. Without lines it shows its children.
 * @param {{ space: string, found: Resource<import('./search.js').FoundLines>, withFunction?: boolean, children: Children }} props
 */
export function StoredLines({ space, found, withFunction, children }) {
  const { lines, missingNodes, dropped } = found.data ?? {};
  const inputs = [space, lines?.length, lines?.[0]?.at_ms, lines?.at(-1)?.at_ms];
  // Without the calls, the lines still link to them by ID.
  const { data: calls } = useCombined(inputs, (signal) => findCalls(space, lines ?? [], signal));
  const box = useRef(/** @type {HTMLElement | null} */ (null));
  useLayoutEffect(() => void box.current?.scrollTo(0, box.current.scrollHeight), [lines, calls]);
  const log = html`
    <div class="logs" ref=${box} role="log" aria-label="Logs" aria-live="off" tabindex="0">
      ${lines?.map((line) => html`<${LogEntry} key=${line} space=${space} line=${line} calls=${calls} withFunction=${withFunction} />`)}
    </div>
  `;
  return html`
    <${Pending} resource=${found} />
    <${Gaps} noun="line" missingNodes=${missingNodes?.join(', ')} dropped=${dropped} />
    ${lines && (lines.length > 0 ? log : children)}
  `;
}
