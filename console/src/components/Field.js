import { plain } from '../lib/format.js';
import { html } from '../lib/html.js';
import { useId } from '../vendor/hooks.js';

/**
 * A labelled control: a select with `options`, a text area with `rows`, otherwise an input. It gets all other properties.
 * @param {{ label: string, hint?: string, options?: string[], rows?: number, defaultValue?: string }} props
 */
export function Field({ label, hint, options, ...rest }) {
  const id = useId();
  const tag = options ? 'select' : rest.rows ? 'textarea' : 'input';
  return html`
    <div class="field">
      <label for=${id}>${plain(label)}</label>
      <${tag} id=${id} aria-describedby=${hint && `${id}-hint`} autocomplete="off" autocapitalize="off" spellcheck=${false} ...${rest}>
        ${options?.map((value) => html`<option value=${value} defaultSelected=${value === rest.defaultValue}>${plain(value)}</option>`)}
      <//>
      ${hint && html`<small id="${id}-hint">${hint}</small>`}
    </div>
  `;
}
