import { ActionButton } from '../../components/ActionButton.js';
import { Card } from '../../components/Card.js';
import { Payload } from '../../components/Payload.js';
import { sendChecked } from '../../lib/api.js';
import { downloadText } from '../../lib/download.js';
import { excerpt, formatCount, formatJson, plain } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { writeJson } from '../../lib/json.js';
import { useMemo } from '../../vendor/hooks.js';

/** Indentation multiplies the size of nested JSON, so larger values stay compact. */
const INDENTED_BYTES_MAX = 16_384;

/**
 * The payload or the result of an execution. Only a result has a status.
 * @param {{ title: string, content: Partial<Api['ExecutionResult']> & { bytes: number } }} props
 */
export function ContentCard({ title, content }) {
  const { status, contentType, bytes, encoding, truncated, value, url } = content;
  const text = useMemo(() => formatValue(value, bytes), [value, bytes]);
  const notes = [
    status && `Status ${status}`,
    contentType,
    formatCount(bytes, 'byte'),
    encoding && `shown as ${encoding}`,
    truncated && 'truncated',
  ];

  async function download() {
    const response = await sendChecked(url ?? '');
    downloadText(title.toLowerCase(), await response.blob());
    return `Downloaded ${formatCount(bytes, 'byte')}.`;
  }

  const whole = url && html`<${ActionButton} label="Download all" isQuery action=${download} />`;
  return html`
    <${Card} title=${title} actions=${whole}>
      <p class="muted">${plain(notes.filter(Boolean).join(' · '))}</p>
      ${text && (url ? html`<pre>${excerpt(text, 4000)}</pre>` : html`<${Payload} text=${text} />`)}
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
    return bytes <= INDENTED_BYTES_MAX ? formatJson(value) : writeJson(value);
  } catch {
    return 'This JSON is nested too deeply for the browser. “hearth execution get” prints it.';
  }
}
