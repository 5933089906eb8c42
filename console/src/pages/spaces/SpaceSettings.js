import { Card } from '../../components/Card.js';
import { DialogButton } from '../../components/DialogButton.js';
import { Facts } from '../../components/Facts.js';
import { Field } from '../../components/Field.js';
import { Pending } from '../../components/Pending.js';
import { request } from '../../lib/api.js';
import { html } from '../../lib/html.js';
import { spacePath } from '../../lib/paths.js';
import { useResource } from '../../lib/resource.js';
import { isAdmin } from '../../lib/session.js';

const LABELS = Object.entries({
  perSecond: 'Calls per second',
  burst: 'Burst size',
  concurrent: 'Concurrent calls',
  functions: 'Functions',
  queued: 'Queued deliveries',
  volumesMb: 'Volume storage (MiB)',
  protectedMb: 'Protected memory (MiB)',
});

/** @param {Api['TrustRule']} rule */
const describeRule = ({ name, triggers, workflow }) =>
  `${name} (${workflow ? `${workflow} on ` : ''}${triggers?.join(', ') ?? 'any trigger'})`;

/** @param {{ space: string }} props */
export function SpaceSettings({ space }) {
  /** @type {Resource<Api['SpaceShown']>} */
  const settings = useResource(spacePath(space));
  if (!settings.data) return html`<${Pending} resource=${settings} />`;
  const { events = 'authenticated', limits: { rate, ...others } = {} } = settings.data;
  /** @type {Record<string, unknown>} */
  const limits = { ...rate, ...others };

  /** @param {Fields} fields */
  async function save({ events, ...typed }) {
    const numbers = Object.entries(typed).map(([name, text]) => [name, text ? Number(text) : undefined]);
    const { perSecond, burst, ...rest } = Object.fromEntries(numbers);
    await request('PATCH', spacePath(space), {
      events,
      limits: { ...rest, rate: (perSecond || burst) && { perSecond, burst } },
    });
    settings.reload();
    return `Saved ${space}.`;
  }

  const editButton = html`
    <${DialogButton} label="Edit" title="Edit ${space}" submit="Save" onSubmit=${save}>
      <${Field} label="Events" name="events" options=${['authenticated', 'open']} defaultValue=${events}
        hint="In an open space, anyone may emit events without a credential." />
      ${LABELS.map(([name, label]) => html`<${Field} label=${label} name=${name} type="number" min=${name.endsWith('Mb') ? 0 : 1} defaultValue=${limits[name]} />`)}
    <//>
  `;
  const facts = Object.fromEntries(LABELS.map(([name, label]) => [label, limits[name] ?? 'not set']));
  const { memberGroups, viewerGroups, trustRules } = settings.data;
  if (memberGroups) facts['Member groups'] = memberGroups.join(', ');
  if (viewerGroups) facts['Viewer groups'] = viewerGroups.join(', ');
  if (trustRules) facts['Trust rules for CI'] = trustRules.map(describeRule).join('; ');
  return html`
    <${Card} title="Settings for ${space}" actions=${isAdmin() && editButton}><${Facts} facts=${{ Events: events, ...facts }} /><//>
  `;
}
