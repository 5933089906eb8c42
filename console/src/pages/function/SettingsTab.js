import { Card } from '../../components/Card.js';
import { ChangeButton } from '../../components/ChangeButton.js';
import { DeleteButton } from '../../components/DeleteButton.js';
import { Facts } from '../../components/Facts.js';
import { Field } from '../../components/Field.js';
import { requestOrAsk } from '../../lib/api.js';
import { formatJson, parseJson } from '../../lib/format.js';
import { flattenSettings } from '../../lib/functions.js';
import { html } from '../../lib/html.js';
import { pageUrl } from '../../lib/paths.js';
import { ReleaseNotice } from './ReleaseNotice.js';
import { KeepOption, replaceSettings } from './replace-settings.js';

/** Credentials of other clouds, which are shown only in the editor. */
const CREDENTIAL = /^provider\.(awsSecretAccessKey|awsSessionToken|functionKey|key|serviceAccountKey\.private_key)$/;

/** @param {import('./FunctionPage.js').TabProps} props */
export function SettingsTab(props) {
  const { space, id, path, record, application } = props;

  /** @type {Submit} */
  async function save(fields, closed) {
    const settings = parseJson('The record', fields.text);
    await replaceSettings(props, { settings, description: 'Before an edit in the console', fields, closed });
    return application
      ? `Saved ${id}. To update the live application, edit hearth.toml and run hearth up.`
      : `Saved ${id}.`;
  }

  const settings = Object.entries(flattenSettings(record)).map(([name, value]) => [
    name,
    CREDENTIAL.test(name) ? 'hidden' : value,
  ]);
  async function remove() {
    await requestOrAsk('DELETE', path);
    location.assign(pageUrl(space, ['functions']));
    return `Removed ${id}.`;
  }

  const actions = html`
    <${ChangeButton} label="Edit" title="Edit ${id}" submit="Save" tone="primary" onSubmit=${save}>
      <${ReleaseNotice} application=${application} />
      <${Field} label="Record (JSON)" name="text" rows="18" defaultValue=${formatJson(record)} required
        hint="Common fields: provider.env, limits.memoryMb, limits.diskMb, limits.timeoutMs, limits.concurrency, scaling.min, scaling.max." />
      <${KeepOption} />
    <//>
    <${DeleteButton} name=${id} target=${remove}>
      Its versions and aliases are deleted with it.
    <//>
  `;
  return html`
    <${Card} title="Settings" actions=${actions}>
      <${Facts} facts=${Object.fromEntries(settings)} />
      <small>Settings that are not listed use their defaults.</small>
    <//>
  `;
}
