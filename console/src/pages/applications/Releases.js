import { Card } from '../../components/Card.js';
import { Pending } from '../../components/Pending.js';
import { html } from '../../lib/html.js';
import { spacePath } from '../../lib/paths.js';
import { useResource } from '../../lib/resource.js';
import { useLayoutEffect } from '../../vendor/hooks.js';
import { Release } from './Release.js';
import { RollBack } from './RollBack.js';

const INTERVAL_MS = 15_000;
const DEPLOYING_INTERVAL_MS = 1000;

/** @param {{ application: Api['ApplicationView'], onChanged: () => void }} props */
export function Releases({ application, onChanged }) {
  const { space, name, release, deploying } = application;
  const path = spacePath(space, 'applications', name, 'releases');
  /** @type {Resource<Api['Releases']>} */
  const list = useResource(path, deploying ? DEPLOYING_INTERVAL_MS : INTERVAL_MS);
  // A release can begin and end between two requests for the application.
  useLayoutEffect(() => void (list.data && list.reload()), [release]);

  function reload() {
    list.reload();
    onChanged();
  }

  const items = list.data?.releases.map(
    (row) => html`
      <${Release} key=${row.number} release=${row}>
        ${row.status === 'superseded' && html`<${RollBack} application=${application} release=${row} onDone=${reload} />`}
      <//>
    `,
  );
  return html`
    <${Card} title="Releases">
      <${Pending} resource=${list} />
      <ol class="list releases" aria-label="Releases">${items}</ol>
    <//>
  `;
}
