import { html } from '../lib/html.js';
import { useRef, useState } from '../vendor/hooks.js';
import { ErrorNotice } from './ErrorNotice.js';

/**
 * A form that is sent once at a time, and shows why it failed. The fields include the button that sent it.
 * `onSubmit` also gets an idempotency key, which stays the same for the same fields until they succeed.
 * @param {{ submit: string, danger?: boolean, onSubmit: (fields: Fields, key: string) => Promise<void>, waiting?: string, buttons?: Children, children: Children }} props
 */
export function Form({ submit, danger, onSubmit, waiting, buttons, children }) {
  const [{ isBusy, error }, setState] = useState(/** @type {{ isBusy?: boolean, error?: unknown }} */ ({}));
  // Two clicks can arrive before the next render.
  const isSending = useRef(false);
  const keys = useRef(/** @type {Map<string, string>} */ (new Map())).current;

  /** @param {SubmitEvent & { currentTarget: HTMLFormElement }} event */
  async function handleSubmit(event) {
    event.preventDefault();
    if (isSending.current) return;
    const fields = readFields(event.currentTarget, event.submitter);
    const content = JSON.stringify(fields);
    const key = keys.get(content) ?? randomId();
    keys.set(content, key);
    isSending.current = true;
    setState({ isBusy: true });
    try {
      await onSubmit(fields, key);
      keys.delete(content);
      setState({});
    } catch (error) {
      setState({ error });
    } finally {
      isSending.current = false;
    }
  }

  return html`
    <form class="stack" onSubmit=${handleSubmit}>
      ${children}
      ${isBusy && waiting && html`<p class="notice" role="status">${waiting}</p>`}
      <${ErrorNotice} error=${error} />
      <div class="row">
        <button class=${danger ? 'danger' : 'primary'} aria-disabled=${isBusy}>${submit}</button>
        ${buttons}
      </div>
    </form>
  `;
}

/**
 * Pasted names often end with a space, so one-line fields are trimmed. Passwords and text areas stay as they are.
 * @param {HTMLFormElement} form
 * @param {HTMLElement | null} submitter
 */
function readFields(form, submitter) {
  const fields = /** @type {Fields} */ (Object.fromEntries(new FormData(form, submitter)));
  for (const { name, type, value } of form.querySelectorAll('input')) if (type === 'text') fields[name] = value.trim();
  return fields;
}

/** Pages without TLS lack `crypto.randomUUID`. */
function randomId() {
  return Array.from(crypto.getRandomValues(new Uint8Array(16)), (byte) => byte.toString(16).padStart(2, '0')).join('');
}
