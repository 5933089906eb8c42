import { Gaps } from '../../components/Gaps.js';
import { Pending } from '../../components/Pending.js';
import { html } from '../../lib/html.js';
import { useLayoutEffect, useRef } from '../../vendor/hooks.js';
import { LogEntry } from '../function/LogEntry.js';

/** The lines of one page. */
export const LINES_MAX = 300;

/**
 * The lines that a search of the nodes' disks has found, scrolled to the newest. Without lines it shows its children.
 * @param {{ found: Resource<LogLine[]>, withFunction?: boolean, children: Children }} props
 */
export function StoredLines({ found, withFunction, children }) {
  const { data: lines, headers } = found;
  const box = useRef(/** @type {HTMLElement | null} */ (null));
  useLayoutEffect(() => void box.current?.scrollTo(0, box.current.scrollHeight), [lines]);
  const log = html`
    <div class="logs" ref=${box} role="log" aria-label="Logs" aria-live="off" tabindex="0">
      ${lines?.map((line) => html`<${LogEntry} key=${line} line=${line} withFunction=${withFunction} />`)}
    </div>
  `;
  return html`
    <${Pending} resource=${found} />
    <${Gaps} noun="line" missingNodes=${headers?.get('x-hearth-missing-nodes')} dropped=${Number(headers?.get('x-hearth-dropped'))} />
    ${lines && (lines.length > 0 ? log : children)}
  `;
}

/**
 * The oldest line that was found, if older ones match too.
 * @param {Resource<LogLine[]>} found
 */
export const truncatedAt = ({ data, headers }) => (headers?.has('x-hearth-truncated') ? data?.[0] : undefined);
