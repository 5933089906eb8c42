import { Card } from '../../components/Card.js';
import { ErrorNotice } from '../../components/ErrorNotice.js';
import { Gaps } from '../../components/Gaps.js';
import { Search } from '../../components/Search.js';
import { html } from '../../lib/html.js';
import { readResponse } from '../../lib/json.js';
import { withQuery } from '../../lib/paths.js';
import { useScrollToEnd } from '../../lib/scroll.js';
import { followLines } from '../../lib/stream.js';
import { useEffect, useState } from '../../vendor/hooks.js';
import { LogEntries } from './LogEntry.js';

const KEPT_LINES_MAX = 5000;
const SHOWN_LINES_MAX = 300;
const RENDER_INTERVAL_MS = 250;

/**
 * The output of a function as it is written. It scrolls along unless the user has scrolled up.
 * @param {{ space: string, path: string, invocation?: string }} props
 */
export function Logs({ space, path, invocation }) {
  const [isPaused, setPaused] = useState(false);
  const [search, setSearch] = useState('');
  const { lines, missing, error } = useLogLines(withQuery(`${path}/logs`, { follow: 'true', invocation }), isPaused);
  const box = useScrollToEnd();
  const matching = search ? lines.filter(({ text }) => text.toLowerCase().includes(search.toLowerCase())) : lines;
  const actions = html`
    <${Search} label="Filter lines" onChange=${setSearch} />
    <button onClick=${() => setPaused(!isPaused)}>${isPaused ? 'Resume' : 'Pause'}</button>
  `;
  return html`
    <${Card} title="Logs" actions=${actions}>
      <${ErrorNotice} error=${error} />
      <${Gaps} noun="line" missingNodes=${missing?.join(', ')} />
      <div class="logs" ref=${box} role="log" aria-label="Logs" aria-live="off" tabindex="0">
        <${LogEntries} space=${space} lines=${matching.slice(-SHOWN_LINES_MAX)} />
        ${matching.length === 0 && html`<span class="muted">No log lines to show. The function's output appears here.</span>`}
      </div>
      ${matching.length > SHOWN_LINES_MAX && html`<small>Showing the last ${SHOWN_LINES_MAX} lines. Filter to find earlier ones.</small>`}
    <//>
  `;
}

/**
 * The last lines of all nodes, by time, and the nodes that are not connected.
 * @param {string} path
 * @param {boolean} isPaused
 */
function useLogLines(path, isPaused) {
  const [state, setState] = useState(
    /** @type {{ lines: LogLine[], missing?: string[], error?: Error }} */ ({ lines: [] }),
  );
  useEffect(() => {
    if (isPaused) return;
    /** @type {LogLine[]} */
    let lines = [];
    let missing = new Set();
    let timer = 0;
    function show() {
      timer = 0;
      setState({ lines, missing: [...missing] });
    }
    const stop = followLines(path, {
      // Each connection begins with the stored lines.
      onOpen(headers) {
        lines = [];
        missing = new Set(headers.get('x-hearth-missing-nodes')?.split(', '));
        timer ||= setTimeout(show, RENDER_INTERVAL_MS);
      },
      onError: (error) => setState({ lines, error }),
      onLines(texts) {
        const added = texts.filter(Boolean).map((text) => readResponse(text));
        for (const { node, connected } of added) {
          if (connected) missing.delete(node);
          else if (connected === false) missing.add(node);
        }
        lines = [...lines, ...added].sort((left, right) => left.at_ms - right.at_ms).slice(-KEPT_LINES_MAX);
        timer ||= setTimeout(show, RENDER_INTERVAL_MS);
      },
    });
    return () => {
      stop();
      clearTimeout(timer);
    };
  }, [path, isPaused]);
  return state;
}
