import { Card } from '../../components/Card.js';
import { html } from '../../lib/html.js';
import { Release } from './Release.js';
import { RollBack } from './RollBack.js';

/** @param {{ application: Application, onChanged: () => void }} props */
export function Releases({ application, onChanged }) {
  const items = application.releases.map(
    (row) => html`
      <${Release} key=${row.number} release=${row}>
        ${row.status === 'superseded' && html`<${RollBack} application=${application} release=${row} onDone=${onChanged} />`}
      <//>
    `,
  );
  return html`<${Card} title="Releases"><ol class="list releases" aria-label="Releases">${items}</ol><//>`;
}
