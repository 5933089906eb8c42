import { downloadText } from '../lib/download.js';
import { excerpt } from '../lib/format.js';
import { html } from '../lib/html.js';

const LENGTH_MAX = 4000;

/**
 * A body of any size. A long one shows its start and end, and can be downloaded in full.
 * @param {{ text: string }} props
 */
export function Payload({ text }) {
  const download = () => downloadText('payload.txt', text);
  return html`
    <pre>${excerpt(text, LENGTH_MAX)}</pre>
    ${text.length > LENGTH_MAX && html`<div><button type="button" onClick=${download}>Download all</button></div>`}
  `;
}
