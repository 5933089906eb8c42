import { ChangeButton } from '../../components/ChangeButton.js';
import { Facts } from '../../components/Facts.js';
import { changedSettings, describeSource } from '../../lib/functions.js';
import { html } from '../../lib/html.js';
import { ReleaseNotice } from './ReleaseNotice.js';
import { KeepOption, replaceSettings } from './replace-settings.js';

/**
 * Makes the settings of a version the current ones, after showing what changes.
 * @param {import('./FunctionPage.js').TabProps & { published: Api['PublishedVersion'], onDone: () => void }} props
 */
export function RestoreVersion(props) {
  const { id, path, application, published, onDone } = props;

  /** @type {Submit} */
  async function restore(fields, stopped, { unchanged }) {
    const settings = { ...published.function, version: undefined };
    const description = `Before the rollback to version ${published.version}`;
    const stored = await replaceSettings(props, { settings, description, fields, unchanged, stopped }).finally(onDone);
    if ('provider.digest' in changedSettings(stored, published.function)) {
      throw new Error(
        `The settings are restored, but not the image: ${describeSource(stored)} now refers to a different image. ` +
          `Tag the earlier image again, or call version ${published.version} through an alias.`,
      );
    }
    return `${id} has the settings of version ${published.version} again.`;
  }

  /** @param {Api['Function']} record */
  const view = (record) => html`
    <${ReleaseNotice} application=${application} />
    ${!application && html`<p>This applies to events, schedules and calls without a version. Aliases are not changed.</p>`}
    <${Facts} facts=${changedSettings(record, published.function)} />
  `;
  return html`
    <${ChangeButton} label="Roll back to this version" title="Roll ${id} back to version ${published.version}" submit="Roll back"
      path=${path} view=${view} onSubmit=${restore}>
      <${KeepOption} />
    <//>
  `;
}
