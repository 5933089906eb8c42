import { html } from '../lib/html.js';
import { DialogButton } from './DialogButton.js';

const WAITING = 'Waiting for the new instances to start. The old ones keep serving.';

/**
 * A `DialogButton` for a change that replaces instances. Its request must use `changeUrl`, and end with the signal of `onSubmit`.
 * @param {Parameters<typeof DialogButton>[0]} props
 */
export function ChangeButton({ children, ...props }) {
  return html`
    <${DialogButton} ...${props} waiting=${WAITING}>
      ${children}
      <label><input type="checkbox" name="immediate" /> Apply at once, without waiting for new instances</label>
    <//>
  `;
}

/**
 * With `graceful=true`, the node cancels the change if the browser drops the request.
 * @param {string} path
 * @param {Fields} fields of a `ChangeButton`
 */
export const changeUrl = (path, { immediate }) => `${path}?graceful=${!immediate}`;
