import { Card } from '../../components/Card.js';
import { DeleteButton } from '../../components/DeleteButton.js';
import { DialogButton } from '../../components/DialogButton.js';
import { Facts } from '../../components/Facts.js';
import { Field } from '../../components/Field.js';
import { ApiError, request, requestOrAsk } from '../../lib/api.js';
import { formatJson, parseJson } from '../../lib/format.js';
import { flattenSettings } from '../../lib/functions.js';
import { html } from '../../lib/html.js';
import { pageUrl } from '../../lib/paths.js';
import { ReleaseNotice } from './ReleaseNotice.js';

/** Credentials of other clouds, which are shown only in the editor. */
const CREDENTIAL = /^provider\.(awsSecretAccessKey|awsSessionToken|functionKey|key|serviceAccountKey\.private_key)$/;

/** @param {import('./FunctionPage.js').TabProps} props */
export function SettingsTab({ space, id, path, record, etag, reload, application }) {
  /** @param {Fields} fields */
  async function save({ text, keep }) {
    const changed = parseJson('The record', text);
    const unchanged = { 'if-match': etag };
    try {
      if (keep) await request('POST', `${path}/versions`, { description: 'Before an edit in the console' }, unchanged);
      await requestOrAsk('PUT', path, changed, unchanged);
    } catch (cause) {
      if (!(cause instanceof ApiError && cause.status === 412)) throw cause;
      throw new Error('Someone else has changed this function. Cancel, and select “Settings” to load the changes.', {
        cause,
      });
    }
    reload();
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
    <${DialogButton} label="Edit" title="Edit ${id}" submit="Save" tone="primary" onSubmit=${save}>
      <${ReleaseNotice} application=${application} />
      <${Field} label="Record (JSON)" name="text" rows="18" defaultValue=${formatJson(record)} required
        hint="Common fields: provider.env, limits.memoryMb, limits.diskMb, limits.timeoutMs, limits.concurrency, scaling.min, scaling.max." />
      <label><input type="checkbox" name="keep" defaultChecked /> Keep the previous settings as a version</label>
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
