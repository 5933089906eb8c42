import { Badge } from '../../components/Badge.js';
import { Card } from '../../components/Card.js';
import { DeleteButton } from '../../components/DeleteButton.js';
import { DialogButton } from '../../components/DialogButton.js';
import { Empty } from '../../components/Empty.js';
import { Field } from '../../components/Field.js';
import { Pending } from '../../components/Pending.js';
import { Table } from '../../components/Table.js';
import { Time } from '../../components/Time.js';
import { request } from '../../lib/api.js';
import { changedSettings } from '../../lib/functions.js';
import { html } from '../../lib/html.js';
import { useResource } from '../../lib/resource.js';
import { Aliases } from './Aliases.js';
import { RestoreVersion } from './RestoreVersion.js';

/** @param {import('./FunctionPage.js').TabProps} props */
export function VersionsTab(props) {
  const { path, record } = props;
  /** @type {Resource<Api['Versions']>} */
  const list = useResource(`${path}/versions`);
  const versions = list.data?.versions.toReversed();

  function reload() {
    props.reload();
    list.reload();
  }

  /** @type {Submit} */
  async function publish({ description }, _stopped, { unchanged }) {
    const { version } = await request('POST', `${path}/versions`, { description: description || undefined }, unchanged);
    reload();
    return `Published the current settings as version ${version}.`;
  }

  /** @param {Api['PublishedVersion']} row */
  const differences = (row) => Object.keys(changedSettings(record, row.function)).join(', ');
  /** @type {Column<Api['PublishedVersion']>[]} */
  const columns = [
    { title: 'Version', cell: (row) => row.version },
    { title: 'Description', cell: (row) => row.description },
    {
      title: 'Differences from current settings',
      cell: (row) => differences(row) || html`<${Badge} state="current" />`,
    },
    { title: 'Published', cell: (row) => html`<${Time} at=${row.publishedAtMs} />` },
    {
      title: 'Actions',
      kind: 'actions',
      cell: (row) => html`
        ${differences(row) && html`<${RestoreVersion} ...${props} published=${row} onDone=${reload} />`}
        <${DeleteButton} name="${props.id}:${row.version}" target="${path}/versions/${row.version}" onDone=${list.reload} />
      `,
    },
  ];
  const publishButton = html`
    <${DialogButton} label="Publish version" submit="Publish" path=${path} onSubmit=${publish}>
      <${Field} label="Description" name="description" />
    <//>
  `;
  return html`
    <${Card} title="Versions" actions=${publishButton}>
      <${Pending} resource=${list} />
      <${Table} label="Versions" columns=${columns} rows=${versions} keys=${['version']} step=${10}>
        <${Empty} title="No versions yet">Publish the current settings, so that you can roll back to them.<//>
      <//>
    <//>
    ${versions?.[0] && html`<${Aliases} path=${path} versions=${versions.map(({ version }) => String(version))} />`}
  `;
}
