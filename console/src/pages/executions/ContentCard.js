import { Card } from '../../components/Card.js';
import { Payload } from '../../components/Payload.js';
import { formatCount, formatJson, plain } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { useMemo } from '../../vendor/hooks.js';

/** Indentation multiplies the size of nested JSON, so larger values stay compact. */
const INDENTED_BYTES_MAX = 16_384;

/**
 * The payload or the result of an execution. Only a result has a status.
 * @param {{ title: string, content: Partial<Api['ExecutionResult']> & { bytes: number } }} props
 */
export function ContentCard({ title, content }) {
  const { status, contentType, bytes, encoding, truncated, value } = content;
  const text = useMemo(() => formatValue(value, bytes), [value, bytes]);
  const notes = [
    status && `Status ${status}`,
    contentType,
    formatCount(bytes, 'byte'),
    encoding && `shown as ${encoding}`,
    truncated && 'truncated',
  ];
  return html`
    <${Card} title=${title}>
      <p class="muted">${plain(notes.filter(Boolean).join(' · '))}</p>
      ${text && html`<${Payload} text=${text} />`}
    <//>
  `;
}

/**
 * @param {unknown} value
 * @param {number} bytes
 */
function formatValue(value, bytes) {
  if (typeof value === 'string') return value;
  try {
    return bytes <= INDENTED_BYTES_MAX ? formatJson(value) : JSON.stringify(value);
  } catch {
    return 'This JSON is nested too deeply for the browser. “hearth execution get” prints it.';
  }
}
