import { Card } from '../../components/Card.js';
import { DialogButton } from '../../components/DialogButton.js';
import { Facts } from '../../components/Facts.js';
import { Field } from '../../components/Field.js';
import { Pending } from '../../components/Pending.js';
import { request } from '../../lib/api.js';
import { changedFields, saveEdit } from '../../lib/edit.js';
import { html } from '../../lib/html.js';
import { readJson } from '../../lib/json.js';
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

/** @type {(settings: Api['SpaceShown']) => Record<string, unknown>} */
const limitsOf = ({ limits: { rate, ...others } = {} }) => ({ ...rate, ...others });

/** @param {string} text of a number field, which can also be empty, `007` or `1e3` */
const readLimit = (text) => (/^[1-9]\d*$/.test(text) ? readJson(text) : text ? Number(text) : undefined);

/** @param {Api['SpaceShown']} settings */
const editor = (settings) => html`
  <${Field} label="Events" name="events" options=${['authenticated', 'open']} defaultValue=${settings.events}
    hint="In an open space, anyone may emit events without a credential." />
  ${LABELS.map(([name, label]) => html`<${Field} label=${label} name=${name} type="number" min=${name.endsWith('Mb') ? 0 : 1} defaultValue=${String(limitsOf(settings)[name] ?? '')} />`)}
`;

/** @param {{ space: string }} props */
export function SpaceSettings({ space }) {
  /** @type {Resource<Api['SpaceShown']>} */
  const settings = useResource(spacePath(space));
  if (!settings.data) return html`<${Pending} resource=${settings} />`;

  /** @type {Submit} */
  async function save({ events, ...typed }, _stopped, opened) {
    const numbers = Object.entries(typed).map(([name, text]) => [name, readLimit(text)]);
    const { perSecond, burst, ...others } = Object.fromEntries(numbers);
    if (burst && !perSecond) throw new Error('“Burst size” needs “Calls per second”. Fill in both, or clear both.');
    const { limits } = opened.record;
    const rate = perSecond && { ...limits?.rate, perSecond, burst };
    await saveEdit(
      opened,
      { ...opened.record, events, limits: { ...limits, ...others, rate } },
      (merged, unchanged, stored) => request('PATCH', opened.path, changedFields(merged, stored), unchanged),
    );
    settings.reload();
    return `Saved ${space}.`;
  }

  const editButton = html`
    <${DialogButton} label="Edit" title="Edit ${space}" submit="Save" path=${spacePath(space)} view=${editor} onSubmit=${save} />
  `;
  const limits = limitsOf(settings.data);
  const facts = Object.fromEntries(LABELS.map(([name, label]) => [label, String(limits[name] ?? 'not set')]));
  facts['Allowed domains'] = settings.data.domains?.join(', ') || 'none';
  const { events = 'authenticated', memberGroups, viewerGroups, trustRules } = settings.data;
  if (memberGroups) facts['Member groups'] = memberGroups.join(', ');
  if (viewerGroups) facts['Viewer groups'] = viewerGroups.join(', ');
  if (trustRules) facts['Trust rules for CI'] = trustRules.map(describeRule).join('; ');
  return html`
    <${Card} title="Settings for ${space}" actions=${isAdmin() && editButton}><${Facts} facts=${{ Events: events, ...facts }} /><//>
  `;
}
