import { request } from '../lib/api.js';
import { plain } from '../lib/format.js';
import { html } from '../lib/html.js';
import { DialogButton } from './DialogButton.js';
import { Field } from './Field.js';

/**
 * Deletes something once the user has typed its name.
 * @param {object} props
 * @param {string} props.name
 * @param {string} [props.label]
 * @param {string | (() => Promise<string>)} props.target its path, or a function that deletes it and returns a message
 * @param {() => void} [props.onDone]
 * @param {Children} [props.children] the consequences
 */
export function DeleteButton({ name, label = 'Delete', target, onDone, children = 'This cannot be undone.' }) {
  /** @param {Fields} fields */
  async function remove({ typed }) {
    if (typed.trim() !== plain(name).trim()) throw new Error(`The text does not match “${name}”. Nothing was deleted.`);
    if (typeof target !== 'string') return target();
    await request('DELETE', target);
    onDone?.();
    return `Removed ${name}.`;
  }
  return html`
    <${DialogButton} label=${label} title="${label}: ${name}" tone="danger" onSubmit=${remove}>
      <p>${children}</p>
      <${Field} label="Type “${name}” to confirm" name="typed" required />
    <//>
  `;
}
