import { Time } from '../../components/Time.js';
import { plain } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { useMemo, useState } from '../../vendor/hooks.js';

const LENGTH_MAX = 500;
const EXPANDED_LENGTH_MAX = 20_000;

/** @type {Fields} */
const TONES = { stderr: 'bad', hearth: 'warn' };

/** @param {{ line: LogLine, withFunction?: boolean }} props */
export function LogEntry({ line, withFunction }) {
  const [isExpanded, setExpanded] = useState(false);
  return useMemo(() => {
    const toggle = html` <button class="small" onClick=${() => setExpanded(!isExpanded)}>${isExpanded ? 'Less' : 'More'}</button>`;
    return html`
      <div>
        <span class="muted"><${Time} at=${line.at_ms} /> ${plain(line.node)} ${withFunction && `${line.function_id} `}${line.stream} </span>
        <bdi class=${TONES[line.stream]}>${plain(line.text, isExpanded ? EXPANDED_LENGTH_MAX : LENGTH_MAX)}</bdi>
        ${line.text.length > LENGTH_MAX && toggle}
      </div>
    `;
  }, [line, withFunction, isExpanded]);
}
