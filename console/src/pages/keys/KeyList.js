import { Badge } from '../../components/Badge.js';
import { Card } from '../../components/Card.js';
import { DeleteButton } from '../../components/DeleteButton.js';
import { DialogButton } from '../../components/DialogButton.js';
import { Empty } from '../../components/Empty.js';
import { Field } from '../../components/Field.js';
import { Pending } from '../../components/Pending.js';
import { Table } from '../../components/Table.js';
import { Time } from '../../components/Time.js';
import { announce } from '../../components/Toast.js';
import { request } from '../../lib/api.js';
import { html } from '../../lib/html.js';
import { useResource } from '../../lib/resource.js';
import { isAdmin } from '../../lib/session.js';
import { useRef, useState } from '../../vendor/hooks.js';

const PATH = '/api/v1/keys';
const SECONDS_PER_DAY = 86_400;

/**
 * The end of an ID, which tells apart keys with the same name.
 * @param {Api['Key']} key
 */
const shortId = ({ id }) => id.slice(-8);

/** The user's keys. A new one is shown until the user leaves the page. */
export function KeyList() {
  /** @type {Resource<Api['Keys']>} */
  const list = useResource(PATH);
  const [created, setCreated] = useState(/** @type {Api['KeyCreated'] | null} */ (null));
  const secret = useRef(/** @type {HTMLElement | null} */ (null));

  /** Pages without TLS lack `navigator.clipboard`. */
  function copy() {
    if (secret.current) getSelection()?.selectAllChildren(secret.current);
    announce(document.execCommand('copy') ? 'Copied the key.' : 'The browser did not allow copying.');
  }

  /** @param {Fields} fields */
  async function create({ name, days, spaces, ...scopes }) {
    const body = {
      name,
      scopes: Object.keys(scopes),
      spaces: spaces.match(/[^\s,]+/g) ?? undefined,
      expiresInSeconds: days ? Number(days) * SECONDS_PER_DAY : undefined,
    };
    setCreated(await request('POST', PATH, body).finally(list.reload));
    return `Created ${name}. Copy it now.`;
  }

  /** @type {Column<Api['Key']>[]} */
  const columns = [
    { title: 'Key', cell: (key) => key.name },
    { title: 'ID', cell: (key) => html`<code>${shortId(key)}</code>` },
    { title: 'Scopes', cell: (key) => key.scopes.join(', ') },
    { title: 'Spaces', cell: (key) => key.spaces?.join(', ') ?? 'all your spaces' },
    { title: 'Created', cell: (key) => html`<${Time} at=${key.createdAtMs} />` },
    {
      title: 'Expires',
      cell: ({ expiresAtMs: at }) =>
        at ? html`<${Time} at=${at} /> ${at <= Date.now() && html`<${Badge} state="expired" />`}` : 'never',
    },
    {
      title: 'Actions',
      kind: 'actions',
      cell: (key) =>
        html`<${DeleteButton} label="Revoke" name="${key.name} ${shortId(key)}" target="${PATH}/${key.id}" onDone=${list.reload} />`,
    },
  ];
  const scopes = ['invoke', 'emit', 'read', 'write', ...(isAdmin() ? ['admin'] : [])].map(
    (scope) =>
      html`<label><input type="checkbox" name=${scope} defaultChecked=${scope === 'invoke'} /> ${scope}</label>`,
  );
  const newButton = html`
    <${DialogButton} label="New key" submit="Create" tone="primary" once onSubmit=${create}>
      <${Field} label="Name" name="name" required />
      <div class="row spread" role="group" aria-label="Scopes">${scopes}</div>
      <${Field} label="Spaces" name="spaces" placeholder="all your spaces" />
      <${Field} label="Days until it expires" name="days" type="number" min="1" placeholder="never" />
    <//>
  `;
  return html`
    ${
      created &&
      html`
      <${Card} title="Copy your new key now. It will not be shown again." actions=${html`<button onClick=${copy}>Copy</button><button onClick=${() => setCreated(null)}>Done</button>`}>
        <pre ref=${secret}>${created.key}</pre>
      <//>
    `
    }
    <${Card} title="Your keys" actions=${newButton}>
      <${Pending} resource=${list} />
      <${Table} label="Keys" columns=${columns} rows=${list.data?.keys} keys=${['id']}>
        <${Empty} title="No keys yet">Create one for each program that calls Hearth.<//>
      <//>
    <//>
  `;
}
