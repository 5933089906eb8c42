import { Card } from '../../components/Card.js';
import { ChangeButton } from '../../components/ChangeButton.js';
import { DeleteButton } from '../../components/DeleteButton.js';
import { Facts } from '../../components/Facts.js';
import { Field } from '../../components/Field.js';
import { requestOrAsk } from '../../lib/api.js';
import { saveEdit } from '../../lib/edit.js';
import { formatJson, parseJson } from '../../lib/format.js';
import { flattenSettings, showSetting } from '../../lib/functions.js';
import { html } from '../../lib/html.js';
import { isObject } from '../../lib/json.js';
import { pageUrl } from '../../lib/paths.js';
import { ReleaseNotice } from './ReleaseNotice.js';
import { KeepOption, replaceSettings } from './replace-settings.js';

/** @param {import('./FunctionPage.js').TabProps} props */
export function SettingsTab(props) {
  const { space, id, path, record, reload, application } = props;

  /** @type {Submit} */
  async function save(fields, stopped, opened) {
    const edited = parseJson('The record', fields.text);
    if (!isObject(edited)) throw new Error('The record must be a JSON object.');
    for (const [name, value] of Object.entries({ functionId: id, space })) {
      edited[name] ??= value;
      if (edited[name] !== value) throw new Error(`${name} cannot be changed from “${value}”. Create a new function.`);
    }
    const description = 'Before an edit in the console';
    await saveEdit(opened, edited, (settings, unchanged) =>
      replaceSettings(props, { settings, description, fields, unchanged, stopped }),
    ).finally(reload);
    return application
      ? `Saved ${id}. To update the live application, edit hearth.toml and run hearth up.`
      : `Saved ${id}.`;
  }

  const settings = Object.entries(flattenSettings(record)).map(([name, value]) => [name, showSetting(name, value)]);
  async function remove() {
    await requestOrAsk('DELETE', path);
    location.assign(pageUrl(space, ['functions']));
    return `Removed ${id}.`;
  }

  /** @param {Api['Function']} opened */
  const view = (opened) => html`
    <${ReleaseNotice} application=${application} />
    <${Field} label="Record (JSON)" name="text" rows="18" defaultValue=${formatJson(opened)} required
      hint="Common fields: provider.env, limits.memoryMb, limits.diskMb, limits.timeoutMs, limits.concurrency, scaling.min, scaling.max." />
  `;
  const actions = html`
    <${ChangeButton} label="Edit" title="Edit ${id}" submit="Save" tone="primary" path=${path} view=${view} onSubmit=${save}>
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
