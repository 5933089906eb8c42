import { ApiError, NoResponse } from '../lib/api.js';
import { plain } from '../lib/format.js';
import { html } from '../lib/html.js';
import { readChecked } from '../lib/resource.js';
import { useLayoutEffect, useRef, useState } from '../vendor/hooks.js';
import { Form } from './Form.js';
import { Pending } from './Pending.js';
import { announce } from './Toast.js';

/**
 * @typedef {object} Props
 * @property {string} label
 * @property {string} [title]
 * @property {string} [submit]
 * @property {'primary' | 'danger'} [tone]
 * @property {boolean} [isQuery] whether it changes nothing, so that viewers see it too
 * @property {string} [path] of a record that is read once, when the dialog opens
 * @property {(record: any) => Children} [view] shows that record, before the children
 * @property {(closed: AbortSignal) => void} [onOpen] starts what should last only while it is open
 * @property {Submit} onSubmit
 * @property {boolean} [once] for a request that the node cannot recognise as a repeat
 * @property {string} [waiting] shown during a long request, which the user can stop
 * @property {Children} [children]
 */

/**
 * A button that opens a form in a modal dialog. The form exists only while it is open, so what was typed is not kept.
 * @param {Props} props
 */
export function DialogButton(props) {
  const { label, title = label, tone, isQuery } = props;
  const [isOpen, setOpen] = useState(false);
  return html`
    <button class=${tone} data-changes=${isQuery ? undefined : 'yes'} title=${plain(title)} aria-haspopup="dialog" onClick=${() => setOpen(true)}>${label}</button>
    ${isOpen && html`<${Dialog} ...${props} onClosed=${() => setOpen(false)} />`}
  `;
}

/**
 * It stays open while it saves, because closing it would not take the request back.
 * @param {Props & { onClosed: () => void }} props
 */
function Dialog(props) {
  const { label, title = label, submit = label, tone, path = '', view, once, waiting, children } = props;
  const dialog = useRef(/** @type {HTMLDialogElement | null} */ (null));
  const closed = useRef(new AbortController()).current;
  const mayHaveRun = useRef(false);
  const [saving, setSaving] = useState(/** @type {AbortController | null} */ (null));
  const [opened, setOpened] = useState(/** @type {{ data?: any, etag?: string | null, error?: Error }} */ ({}));
  const load = () => readChecked(path).then(setOpened, (error) => setOpened({ error }));
  useLayoutEffect(() => {
    dialog.current?.showModal();
    if (path) load();
    props.onOpen?.(closed.signal);
    return () => closed.abort();
  }, []);
  useLayoutEffect(() => {
    const first = dialog.current?.querySelector('input, select, textarea');
    if (first instanceof HTMLElement) first.focus();
  }, [opened.data]);

  /**
   * @param {Fields} fields
   * @param {string} key
   */
  async function save(fields, key) {
    if (path && !opened.data) throw new Error('The record has not been loaded. Nothing was changed.');
    if (once && mayHaveRun.current)
      throw new Error('The last attempt may have had its effect. Close this dialog, and check before you try again.');
    const stop = new AbortController();
    setSaving(stop);
    try {
      const context = { path, record: opened.data, unchanged: { 'if-match': opened.etag ?? '' }, key };
      announce(await props.onSubmit(fields, AbortSignal.any([stop.signal, closed.signal]), context));
      setSaving(null);
      closed.abort();
      dialog.current?.close();
    } catch (error) {
      setSaving(null);
      mayHaveRun.current = !(error instanceof ApiError && error.status < 500);
      throw explain(error, stop.signal);
    }
  }

  // A browser closes the dialog on the second Escape, even if the event is prevented.
  const onClose = () => (saving && !closed.signal.aborted ? dialog.current?.showModal() : props.onClosed());
  const buttons = html`
    <button type="button" disabled=${Boolean(saving)} onClick=${() => dialog.current?.close()}>Cancel</button>
    ${saving && waiting && html`<button type="button" onClick=${() => saving.abort()}>Stop</button>`}
  `;
  return html`
    <dialog ref=${dialog} aria-label=${plain(title)} onCancel=${(/** @type {Event} */ event) => saving && event.preventDefault()} onClose=${onClose}>
      <${Form} submit=${submit} danger=${tone === 'danger'} onSubmit=${save} waiting=${waiting} buttons=${buttons}>
        <h2>${plain(title)}</h2>
        ${path && (opened.data ? view?.(opened.data) : html`<${Pending} resource=${{ ...opened, reload: load }} />`)}
        ${children}
      <//>
    </dialog>
  `;
}

/**
 * @param {unknown} cause
 * @param {AbortSignal} stopped
 */
function explain(cause, stopped) {
  if (cause instanceof NoResponse && stopped.aborted)
    return new Error('Stopped. The node cancels what it has not finished, and keeps what it has.', { cause });
  if (cause instanceof ApiError && cause.status === 412)
    return new Error(`${cause.message} This request had no effect. Open this dialog again to see the change.`, {
      cause,
    });
  return cause;
}
