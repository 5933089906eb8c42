import { plain } from '../lib/format.js';
import { html } from '../lib/html.js';
import { useLayoutEffect, useRef } from '../vendor/hooks.js';
import { Badge } from './Badge.js';
import { ErrorNotice } from './ErrorNotice.js';
import { MissingNodes } from './MissingNodes.js';

/**
 * The frame of a page. Its heading takes the focus, so that a screen reader announces the new page.
 * @param {{ title: string, about?: Children, actions?: Children, live?: Live, children: Children }} props
 */
export function Page({ title, about, actions, live, children }) {
  const heading = useRef(/** @type {HTMLElement | null} */ (null));
  useLayoutEffect(() => {
    document.title = `${plain(title)} · Hearth`;
    // Arrow keys in the list of spaces change the page at each step.
    if (!(document.activeElement instanceof HTMLSelectElement)) heading.current?.focus();
  }, [title]);
  const state = live?.error ? 'reconnecting' : live?.activity ? 'connected' : 'connecting';
  return html`
    <div class="row spread page-heading">
      <div>
        <h1 tabindex="-1" ref=${heading}>${plain(title)}</h1>
        <p class="muted">${typeof about === 'string' ? plain(about) : about}</p>
      </div>
      <div class="row">${live && html`<${Badge} state=${state} />`}${actions}</div>
    </div>
    <${ErrorNotice} error=${live?.error} />
    <${MissingNodes} nodes=${live?.activity?.missing} />
    ${live?.activity?.gaps?.map(({ node, error }) => html`<p class="notice warn">The last hour is incomplete for node ${plain(node)}: ${plain(error)}</p>`)}
    ${children}
  `;
}
