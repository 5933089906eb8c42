import { plain } from '../lib/format.js';
import { html } from '../lib/html.js';
import { useLayoutEffect, useRef, useState } from '../vendor/hooks.js';
import { Form } from './Form.js';
import { announce } from './Toast.js';

/**
 * A button that opens a form in a modal dialog. The form exists only while it is open, so what was typed is not kept.
 * @param {object} props
 * @param {string} props.label
 * @param {string} [props.title]
 * @param {string} [props.submit]
 * @param {'primary' | 'danger'} [props.tone]
 * @param {boolean} [props.isQuery] whether it changes nothing, so that viewers see it too
 * @param {(closed: AbortSignal) => void} [props.onOpen] starts what should last only while it is open
 * @param {Submit} props.onSubmit
 * @param {string} [props.waiting] shown until the request finishes
 * @param {Children} props.children
 */
export function DialogButton(props) {
  const { label, title = label, submit = label, tone, isQuery, onOpen, onSubmit, waiting, children } = props;
  const [isOpen, setOpen] = useState(false);
  const dialog = useRef(/** @type {HTMLDialogElement | null} */ (null));
  const closed = useRef(new AbortController());
  useLayoutEffect(() => {
    if (!isOpen) return;
    dialog.current?.showModal();
    closed.current = new AbortController();
    onOpen?.(closed.current.signal);
    return () => closed.current.abort();
  }, [isOpen]);
  const close = () => dialog.current?.close();

  /** @param {Fields} fields */
  async function finish(fields) {
    const message = await onSubmit(fields, closed.current.signal);
    close();
    announce(message);
  }

  const cancel = html`<button type="button" onClick=${close}>Cancel</button>`;
  return html`
    <button class=${tone} data-changes=${isQuery ? undefined : 'yes'} title=${plain(title)} aria-haspopup="dialog" onClick=${() => setOpen(true)}>${label}</button>
    ${
      isOpen &&
      html`
      <dialog ref=${dialog} aria-label=${plain(title)} onClose=${() => setOpen(false)}>
        <${Form} submit=${submit} danger=${tone === 'danger'} onSubmit=${finish} waiting=${waiting} buttons=${cancel}>
          <h2>${plain(title)}</h2>
          ${children}
        <//>
      </dialog>
    `
    }
  `;
}
