import { Card } from '../../components/Card.js';
import { ChangeButton, changeUrl } from '../../components/ChangeButton.js';
import { DeleteButton } from '../../components/DeleteButton.js';
import { Empty } from '../../components/Empty.js';
import { Field } from '../../components/Field.js';
import { Page } from '../../components/Page.js';
import { Pending } from '../../components/Pending.js';
import { Table } from '../../components/Table.js';
import { Time } from '../../components/Time.js';
import { request } from '../../lib/api.js';
import { html } from '../../lib/html.js';
import { spacePath } from '../../lib/paths.js';
import { useResource } from '../../lib/resource.js';

/**
 * The header that makes a request fail if the secret has changed since the dialog read the list.
 * @param {string} name
 * @param {{ record: Api['Secrets'] }} opened
 */
const unchanged = (name, { record }) => ({
  'if-match': `"${record.secrets.find((secret) => secret.name === name)?.version}"`,
});

/** @param {Route} route */
export function SecretsPage({ space }) {
  const path = spacePath(space, 'secrets');
  /** @type {Resource<Api['Secrets']>} */
  const list = useResource(path);

  /** @type {Submit} */
  async function save(given, stopped, opened) {
    const { name, value } = given;
    const condition = opened.record ? unchanged(name, opened) : { 'if-none-match': '*' };
    await request('PUT', changeUrl(spacePath(space, 'secrets', name), given), { value }, condition, stopped);
    list.reload();
    return `Saved ${name}.`;
  }

  /** @type {(name: string) => Submit} */
  const restore = (name) => async (given, stopped, opened) => {
    const url = changeUrl(spacePath(space, 'secrets', name, 'restore'), given);
    await request('POST', url, undefined, unchanged(name, opened), stopped);
    list.reload();
    return `Restored ${name}.`;
  };

  /** @param {string} [name] */
  const fields = (name) => html`
    <${Field} label="Name" name="name" defaultValue=${name} readOnly=${Boolean(name)} required />
    <${Field} label="Value" name="value" rows="3" hint="The value is never shown again. Functions that use it are restarted." required />
  `;
  /** @type {Column<Api['Secret']>[]} */
  const columns = [
    { title: 'Secret', cell: (row) => row.name },
    { title: 'Used by', cell: (row) => [...row.functions, ...(row.domains ?? [])].join(', ') || '–' },
    { title: 'Updated', cell: (row) => html`<${Time} at=${row.updatedAt} />` },
    {
      title: 'Actions',
      kind: 'actions',
      cell: ({ name, restorableUntil }) => html`
        <${ChangeButton} label="Replace" title="Replace ${name}" submit="Save" path=${path} onSubmit=${save}>${fields(name)}<//>
        ${
          restorableUntil &&
          html`<${ChangeButton} label="Restore" title="Restore ${name}" path=${path} onSubmit=${restore(name)}>
          <p>The secret gets its previous value back, and the functions that use it are restarted.</p>
        <//>`
        }
        <${DeleteButton} name=${name} target=${spacePath(space, 'secrets', name)} onDone=${list.reload} />
      `,
    },
  ];
  const actions = html`<${ChangeButton} label="Set secret" submit="Save" tone="primary" onSubmit=${save}>${fields()}<//>`;
  return html`
    <${Page} title="Secrets" about="Space: ${space}" actions=${actions}>
      <${Card}>
        <${Pending} resource=${list} />
        <${Table} label="Secrets" columns=${columns} rows=${list.data?.secrets} keys=${['name']}>
          <${Empty} title="No secrets yet">A function receives the secrets that its <code>provider.secrets</code> names.<//>
        <//>
      <//>
    <//>
  `;
}
