import { Card } from '../../components/Card.js';
import { ChangeButton, changeUrl } from '../../components/ChangeButton.js';
import { DeleteButton } from '../../components/DeleteButton.js';
import { Empty } from '../../components/Empty.js';
import { Field } from '../../components/Field.js';
import { Pending } from '../../components/Pending.js';
import { Table } from '../../components/Table.js';
import { request } from '../../lib/api.js';
import { formatRate, plain } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { useResource } from '../../lib/resource.js';

/** @param {{ path: string, versions: string[] }} props */
export function Aliases({ path, versions }) {
  /** @type {Resource<Api['Aliases']>} */
  const list = useResource(`${path}/aliases`);
  /** @param {string} name */
  const pathOf = (name) => `${path}/aliases/${encodeURIComponent(name)}`;

  /** @type {Submit} */
  async function set(fields, closed) {
    const { name, version, second, percent } = fields;
    const { description } = list.data?.aliases.find((alias) => alias.name === name) ?? {};
    const weights = Number(percent) ? { [second]: Number(percent) / 100 } : undefined;
    const body = { version: Number(version), weights, description };
    return report(await request('PUT', changeUrl(pathOf(name), fields), body, {}, closed));
  }

  /** @type {(name: string) => Submit} */
  const rollBack = (name) => async (fields, closed) =>
    report(await request('POST', changeUrl(`${pathOf(name)}/rollback`, fields), undefined, {}, closed));

  /** @param {Api['Alias']} alias */
  function report(alias) {
    list.reload();
    return `${alias.name} now calls ${describeTarget(alias)}.`;
  }

  /** @type {Column<Api['Alias']>[]} */
  const columns = [
    { title: 'Alias', cell: (alias) => alias.name },
    { title: 'Target', cell: describeTarget },
    { title: 'Previous target', cell: ({ previous }) => previous && describeTarget(previous) },
    {
      title: 'Actions',
      kind: 'actions',
      cell: ({ name, previous }) => html`
        ${
          previous &&
          html`
          <${ChangeButton} label="Roll back" title="Roll back ${name}" onSubmit=${rollBack(name)}>
            <p>All calls to this alias will go to ${plain(describeTarget(previous))}. A second rollback undoes this.</p>
          <//>
        `
        }
        <${DeleteButton} name=${name} target=${pathOf(name)} onDone=${list.reload}>Calls to this alias will fail.<//>
      `,
    },
  ];
  const setButton = html`
    <${ChangeButton} label="Set alias" submit="Save" onSubmit=${set}>
      <${Field} label="Name" name="name" placeholder="prod" hint="An alias with this name is replaced." required />
      <${Field} label="Version" name="version" options=${versions} />
      <${Field} label="Percentage of calls for a second version" name="percent" type="number" min="0" max="100" placeholder="0" />
      <${Field} label="Second version" name="second" options=${versions} />
    <//>
  `;
  return html`
    <${Card} title="Aliases" actions=${setButton}>
      <${Pending} resource=${list} />
      <${Table} label="Aliases" columns=${columns} rows=${list.data?.aliases} keys=${['name']}>
        <${Empty} title="No aliases yet">Set one, such as “prod”, to move callers between versions.<//>
      <//>
    <//>
  `;
}

/** @param {Api['AliasTarget']} target */
function describeTarget({ version, weights, canary }) {
  const shares = Object.entries(weights ?? {}).map(
    ([other, share]) => `${formatRate(share * 100)}% to version ${other}`,
  );
  const byHeader = canary ? [`with ${canary.header} to version ${canary.version}`] : [];
  return [`version ${version}`, ...shares, ...byHeader].join(', ');
}
