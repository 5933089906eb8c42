// Tells errors from the other output of a function. Many servers write all of it to stderr.

/** The patterns see only the beginning of a line, which may have a megabyte. */
const LENGTH_MAX = 500;
/** A request and its status, as in the common log format and in `GET /cart 200 in 5ms`. */
const ACCESS = /\b(?:GET|HEAD|POST|PUT|PATCH|DELETE|OPTIONS) \S+(?: HTTP\/[\d.]+)?"? ([1-5])\d\d\b/;
const EXCEPTION = /(?:Error|Exception)(?::| \[|$)|\bpanic(?::|ked at )/;
const ERROR_WORD = /\b(?:error|exception|fatal|critical|failed|refused)\b/i;
const STACK_FRAME = /^Traceback \(|^\s+(?:at |File ")/;
const LOW_LEVEL = /\b(?:DEBUG|INFO|NOTICE)\b|\[(?:debug|info|notice)\]|\blevel"?[=:] ?"?(?:debug|info)\b/;

/**
 * @param {LogLine} line
 * @returns {'exception' | 'error' | 'trace' | 'node' | undefined}
 */
function classify({ stream, text }) {
  if (stream === 'hearth') return 'node';
  const start = text.slice(0, LENGTH_MAX);
  const access = ACCESS.exec(start);
  if (access) return access[1] === '5' ? 'trace' : undefined;
  if (LOW_LEVEL.test(start)) return undefined;
  if (STACK_FRAME.test(start)) return 'trace';
  if (EXCEPTION.test(start)) return 'exception';
  return stream === 'stderr' && ERROR_WORD.test(start) ? 'error' : undefined;
}

/**
 * The class that colours a line.
 * @param {LogLine} line
 */
export function lineTone(line) {
  const kind = classify(line);
  return kind && (kind === 'node' ? 'warn' : 'bad');
}

/**
 * The line that best says why something failed: the last exception, else the last error, else the node's last remark.
 * @param {LogLine[]} lines
 */
export function findCause(lines) {
  const kinds = lines.map(classify);
  const best = /** @type {const} */ (['exception', 'error', 'node']).find((kind) => kinds.includes(kind));
  return best && lines[kinds.lastIndexOf(best)].text.trim();
}
