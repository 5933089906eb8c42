import { plain } from '../lib/format.js';
import { html } from '../lib/html.js';

const LENGTH_MAX = 4000;

/**
 * A body of any size. Of a long one it shows the beginning, and offers the whole as a file.
 * @param {{ text: string }} props
 */
export function Payload({ text }) {
  function download() {
    const href = URL.createObjectURL(new Blob([text], { type: 'application/octet-stream' }));
    Object.assign(document.createElement('a'), { href, download: 'payload.txt' }).click();
    URL.revokeObjectURL(href);
  }
  return html`
    <pre>${plain(text, LENGTH_MAX)}</pre>
    ${text.length > LENGTH_MAX && html`<div><button type="button" onClick=${download}>Download all</button></div>`}
  `;
}
