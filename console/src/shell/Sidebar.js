import { Field } from '../components/Field.js';
import { Icon } from '../components/Icon.js';
import { hasCredential } from '../lib/api.js';
import { plain } from '../lib/format.js';
import { html } from '../lib/html.js';
import { pageUrl } from '../lib/paths.js';
import { signOut } from '../lib/session.js';
import { useState } from '../vendor/hooks.js';
import { Brand } from './Brand.js';

/**
 * The navigation. On a phone it is behind a button.
 * @param {{ sections: Section[], current?: Section, route: Route, caller: Api['CallerAccess'] }} props
 */
export function Sidebar({ sections, current, route, caller }) {
  const [isOpen, setOpen] = useState(false);
  const spaces = [...new Set([...caller.spaces, route.space])];

  const links = sections.map(
    (section) => html`
      <li>
        <a href=${pageUrl(route.space, [section.pages[0].name])} aria-current=${section === current ? 'true' : undefined}
          onClick=${() => setOpen(false)}><${Icon} name=${section.icon} />${section.title}</a>
      </li>
    `,
  );
  /** @param {{ currentTarget: HTMLSelectElement }} event */
  const switchSpace = ({ currentTarget }) => location.assign(pageUrl(currentTarget.value, [route.page]));

  return html`
    <header class="sidebar">
      <button class="unseen" onClick=${() => document.querySelector('h1')?.focus()}>Skip to content</button>
      <div class="row spread">
        <${Brand} />
        <button class="menu" aria-expanded=${isOpen} onClick=${() => setOpen(!isOpen)}>Menu</button>
      </div>
      <nav aria-label="Main" class=${isOpen ? 'open' : ''}>
        <${Field} label="Space" options=${spaces} value=${route.space} onChange=${switchSpace} />
        <ul>${links}</ul>
        <ul class="secondary"><li><a href="/docs/" target="_blank"><${Icon} name="external" />API reference</a></li></ul>
        <div class="account row">
          <small>${plain(caller.email ?? (hasCredential() ? 'Administrator' : 'Authentication is off'))}</small>
          ${hasCredential() && html`<button class="small" onClick=${signOut}>Sign out</button>`}
        </div>
      </nav>
    </header>
  `;
}
