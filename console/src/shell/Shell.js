import { Page } from '../components/Page.js';
import { Toast } from '../components/Toast.js';
import { html } from '../lib/html.js';
import { pageUrl } from '../lib/paths.js';
import { useRoute } from '../lib/route.js';
import { isViewer } from '../lib/session.js';
import { useEffect, useRef } from '../vendor/hooks.js';
import { Sidebar } from './Sidebar.js';
import { rememberVersion } from './on-demand.js';
import { visibleSections } from './pages.js';

/**
 * The navigation, and the page that the address names.
 * @param {{ caller: Api['CallerAccess'] }} props
 */
export function Shell({ caller }) {
  // A change of access must not move the user to another space.
  const route = useRoute(useRef(firstSpace(caller)).current);
  const knownSpaces = useRef(new Set()).current;
  caller.spaces.forEach((space) => knownSpaces.add(space));
  useEffect(() => void rememberVersion(), []);
  const sections = visibleSections(caller);
  const section = sections.find(({ pages }) => pages.some(({ name }) => name === route.page));
  const page = section?.pages.find(({ name }) => name === route.page);
  const view = (route.id && page?.detail) || page?.view;
  const notFound = html`<${Page} title="Page not found" about="This page does not exist, or requires the admin role." />`;
  const isReadOnly = !page?.isGlobal && isViewer(route.space);
  const hasLostAccess = !caller.admin && knownSpaces.has(route.space) && !caller.spaces.includes(route.space);
  const noAccess = html`<${Page} title="No access" about="You no longer have access to the space ${route.space}. Select another space." />`;
  const content = hasLostAccess && !page?.isGlobal ? noAccess : html`<${view} ...${route} />`;
  return html`
    <div class="shell">
      <${Sidebar} sections=${sections} current=${section} route=${route} caller=${caller} />
      <main class=${isReadOnly ? 'stack viewer' : 'stack'} key="${route.space}/${route.page}/${route.id}">
        ${section && section.pages.length > 1 && html`<${SectionTabs} section=${section} route=${route} />`}
        ${view ? content : notFound}
      </main>
    </div>
    <${Toast} />
  `;
}

/** @param {{ section: Section, route: Route }} props */
function SectionTabs({ section, route }) {
  const links = section.pages.map(
    ({ name, title }) =>
      html`<a href=${pageUrl(route.space, [name])} aria-current=${name === route.page ? 'page' : undefined}>${title}</a>`,
  );
  return html`<nav class="tabs" aria-label=${section.title}>${links}</nav>`;
}

/**
 * Prefers a shared space to a user's own.
 * @param {Api['CallerAccess']} caller
 */
function firstSpace({ admin, spaces }) {
  if (spaces.includes('default')) return 'default';
  return spaces.find((space) => !space.startsWith('u-')) ?? ((!admin && spaces[0]) || 'default');
}
