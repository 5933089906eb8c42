import { Time } from '../../components/Time.js';
import { excerpt, plain } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { lineTone } from '../../lib/log-lines.js';
import { pageUrl } from '../../lib/paths.js';
import { useMemo, useState } from '../../vendor/hooks.js';

const LENGTH_MAX = 500;
const EXPANDED_LENGTH_MAX = 20_000;
const PATH_LENGTH_MAX = 40;

/** @typedef {{ space: string, line: LogLine, calls?: Map<string, Api['FoundCall']> }} Source */

/**
 * Log lines, oldest first. Consecutive lines from one source, such as a traceback, share a heading.
 * @param {Omit<Source, 'line'> & { lines: LogLine[], withFunction?: boolean }} props
 */
export function LogEntries({ lines, ...shared }) {
  const sources = lines.map(sourceKey);
  const counts = new Map();
  return lines.map((line, index) => {
    // Lines have no ID. A stable key preserves selected text and expanded lines across refreshes.
    const key = `${sources[index]}/${line.at_ms}`;
    counts.set(key, (counts.get(key) ?? 0) + 1);
    return html`<${LogEntry} key="${key}/${counts.get(key)}" line=${line} isContinuation=${sources[index] === sources[index - 1]} ...${shared} />`;
  });
}

/** @param {LogLine} line */
const sourceKey = (line) =>
  [Math.floor(line.at_ms / 1000), line.node, line.function_id, line.instance, line.stream, line.invocations].join('/');

/** @param {Source & { withFunction?: boolean, isContinuation: boolean }} props */
function LogEntry({ space, line, calls, withFunction, isContinuation }) {
  const [isExpanded, setExpanded] = useState(false);
  return useMemo(() => {
    const toggle = html` <button class="small" onClick=${() => setExpanded(!isExpanded)}>${isExpanded ? 'Less' : 'More'}</button>`;
    const source =
      !isContinuation &&
      html`
      <span class="source">
        ${withFunction && `${line.function_id} `}<span class="desktop-only">${line.stream} ${plain(line.node)} </span>
        ${describeOrigin({ space, line, calls })}
      </span>
    `;
    return html`
      <div class=${isContinuation ? 'entry continuation' : 'entry'}>
        <${Time} at=${line.at_ms} />
        ${source}
        <span class="message">
          <bdi class=${lineTone(line)}>${excerpt(line.text, isExpanded ? EXPANDED_LENGTH_MAX : LENGTH_MAX)}</bdi>
          ${line.text.length > LENGTH_MAX && toggle}
        </span>
      </div>
    `;
  }, [space, line, calls, withFunction, isContinuation, isExpanded]);
}

/**
 * The release and the call of a line. If several calls ran on the instance, any of them may have written it.
 * @param {Source} source
 */
function describeOrigin({ space, line: { invocations = [], function_id: functionId, at_ms: atMs }, calls }) {
  if (invocations.length === 0) return null;
  const known = invocations.flatMap((id) => calls?.get(id) ?? []);
  const releases = [...new Set(known.flatMap(({ release }) => release ?? []))];
  const release = releases.length > 0 && html`<span class="desktop-only">release ${releases.join(' or ')} </span>`;
  if (invocations.length > 1) {
    const url = pageUrl(space, ['calls'], { function: functionId, toMs: atMs - (atMs % 1000) });
    return html`${release}<a href=${url}>one of ${invocations.length} calls</a>`;
  }
  const [[invocation], [call]] = [invocations, known];
  const request = call?.method ? `${call.method} ${shorten(call.path ?? '')}` : `call ${invocation.slice(-8)}`;
  const outcome = call?.error && (call.status ?? 0) < 400 ? 'failed' : call?.status;
  const url = pageUrl(space, ['logs'], { function: functionId, invocation });
  return html`${release}<a href=${url} title=${plain(invocation)}>${plain(request)}${outcome && ` ${outcome}`}</a>`;
}

/** @param {string} path */
const shorten = (path) => (path.length > PATH_LENGTH_MAX ? `${path.slice(0, PATH_LENGTH_MAX)}…` : path);
