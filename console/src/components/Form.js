import { html } from '../lib/html.js';
import { useState } from '../vendor/hooks.js';
import { ErrorNotice } from './ErrorNotice.js';

/**
 * A form that is sent once at a time, and shows why it failed. The fields include the button that sent it.
 * @param {{ submit: string, danger?: boolean, onSubmit: (fields: Fields) => Promise<void>, waiting?: string, buttons?: Children, children: Children }} props
 */
export function Form({ submit, danger, onSubmit, waiting, buttons, children }) {
  const [{ isBusy, error }, setState] = useState(/** @type {{ isBusy?: boolean, error?: unknown }} */ ({}));

  /** @param {SubmitEvent & { currentTarget: HTMLFormElement }} event */
  async function handleSubmit(event) {
    event.preventDefault();
    if (isBusy) return;
    const fields = Object.fromEntries(new FormData(event.currentTarget, event.submitter));
    setState({ isBusy: true });
    try {
      await onSubmit(/** @type {Fields} */ (fields));
      setState({});
    } catch (error) {
      setState({ error });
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
