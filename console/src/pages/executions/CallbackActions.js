import { DialogButton } from '../../components/DialogButton.js';
import { Field } from '../../components/Field.js';
import { request } from '../../lib/api.js';
import { html } from '../../lib/html.js';
import { spacePath } from '../../lib/paths.js';

/**
 * Ends a callback that a workflow waits for, with a result or an error.
 * @param {{ space: string, id: string, name: string, onChanged: () => void }} props
 */
export function CallbackActions({ space, id, name, onChanged }) {
  const path = spacePath(space, 'executions', 'callbacks', id);

  /** @param {Fields} fields */
  async function succeed({ result }) {
    await request('POST', `${path}/succeed`, result);
    onChanged();
    return 'Completed the callback.';
  }

  /** @param {Fields} fields */
  async function fail({ type, message }) {
    await request('POST', `${path}/fail`, { ErrorType: type || undefined, ErrorMessage: message || undefined });
    onChanged();
    return 'Marked the callback as failed.';
  }

  return html`
    <${DialogButton} label="Complete callback" title="Complete ${name}" tone="primary" onSubmit=${succeed}>
      <${Field} label="Result" name="result" rows="5" hint="The result is sent exactly as entered. Most workflows expect JSON." />
    <//>
    <${DialogButton} label="Fail callback" title="Fail ${name}" tone="danger" onSubmit=${fail}>
      <p>The workflow receives this error, and fails unless your code handles it.</p>
      <${Field} label="Error type" name="type" placeholder="Rejected" />
      <${Field} label="Message" name="message" />
    <//>
  `;
}
