import { Card } from '../../components/Card.js';
import { ChangeButton, changeUrl } from '../../components/ChangeButton.js';
import { DeleteButton } from '../../components/DeleteButton.js';
import { Empty } from '../../components/Empty.js';
import { Field } from '../../components/Field.js';
import { Pending } from '../../components/Pending.js';
import { Table } from '../../components/Table.js';
import { request } from '../../lib/api.js';
import { saveEdit } from '../../lib/edit.js';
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
  async function create(fields, stopped) {
    const url = changeUrl(pathOf(fields.name), fields);
    return report(await request('PUT', url, readTarget(fields), { 'if-none-match': '*' }, stopped));
  }

  /** @type {Submit} */
  async function edit(fields, stopped, opened) {
    const edited = { ...opened.record, ...readTarget(fields, opened.record) };
    await saveEdit(opened, edited, ({ version, weights, canary, description }, unchanged) =>
      request('PUT', changeUrl(opened.path, fields), { version, weights, canary, description }, unchanged, stopped),
    );
    list.reload();
    return `Saved ${edited.name}.`;
  }

  /** @type {Submit} */
  const rollBack = async (fields, stopped, opened) =>
    report(await request('POST', changeUrl(`${opened.path}/rollback`, fields), undefined, opened.unchanged, stopped));

  /** @param {Api['Alias']} [alias] */
  function targetFields(alias) {
    const { version, second, percent } = shownTarget(alias);
    // The alias may name a version that was published after the list was read.
    const options = [...new Set([...versions, version, second])].filter(Boolean);
    return html`
      <${Field} label="Version" name="version" options=${options} defaultValue=${version} />
      <${Field} label="Percentage of calls for a second version" name="percent" type="number" min="0" max="100" step="any"
        placeholder="0" defaultValue=${percent} />
      <${Field} label="Second version" name="second" options=${options} defaultValue=${second} />
    `;
  }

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
        <${ChangeButton} label="Edit" title="Edit ${name}" submit="Save" path=${pathOf(name)} view=${targetFields} onSubmit=${edit} />
        ${previous && html`<${ChangeButton} label="Roll back" title="Roll back ${name}" path=${pathOf(name)} view=${describeRollback} onSubmit=${rollBack} />`}
        <${DeleteButton} name=${name} target=${pathOf(name)} onDone=${list.reload}>Calls to this alias will fail.<//>
      `,
    },
  ];
  const newButton = html`
    <${ChangeButton} label="New alias" submit="Save" onSubmit=${create}>
      <${Field} label="Name" name="name" placeholder="prod" required />
      ${targetFields()}
    <//>
  `;
  return html`
    <${Card} title="Aliases" actions=${newButton}>
      <${Pending} resource=${list} />
      <${Table} label="Aliases" columns=${columns} rows=${list.data?.aliases} keys=${['name']}>
        <${Empty} title="No aliases yet">Create one, such as “prod”, to move callers between versions.<//>
      <//>
    <//>
  `;
}

/**
 * The values of the form. It shows the first of the weights.
 * @param {Api['Alias']} [alias]
 */
function shownTarget(alias) {
  const [second = '', share = 0] = Object.entries(alias?.weights ?? {})[0] ?? [];
  const percent = share ? String(Number((share * 100).toPrecision(12))) : '';
  return { version: String(alias?.version ?? ''), second, percent };
}

/**
 * @param {Fields} fields
 * @param {Api['Alias']} [alias] whose weights stay exactly as they are, unless the user has changed them
 */
function readTarget({ version, second, percent }, alias) {
  const shown = shownTarget(alias);
  let weights = alias?.weights;
  if (percent !== shown.percent || (percent && second !== shown.second)) {
    const others = Object.entries(weights ?? {}).slice(1);
    weights = Object.fromEntries(Number(percent) ? [...others, [second, Number(percent) / 100]] : others);
  }
  return { version: version === shown.version ? alias?.version : Number(version), weights };
}

/** @param {Api['Alias']} alias */
const describeRollback = ({ previous }) =>
  previous &&
  html`<p>All calls to this alias will go to ${plain(describeTarget(previous))}. A second rollback undoes this.</p>`;

/** @param {Api['AliasTarget']} target */
function describeTarget({ version, weights, canary }) {
  const shares = Object.entries(weights ?? {}).map(
    ([other, share]) => `${formatRate(share * 100)}% to version ${other}`,
  );
  const byHeader = canary ? [`with ${canary.header} to version ${canary.version}`] : [];
  return [`version ${version}`, ...shares, ...byHeader].join(', ');
}
