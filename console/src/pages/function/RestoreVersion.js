import { DialogButton } from '../../components/DialogButton.js';
import { Facts } from '../../components/Facts.js';
import { requestOrAsk } from '../../lib/api.js';
import { changedSettings, describeSource } from '../../lib/functions.js';
import { html } from '../../lib/html.js';
import { ReleaseNotice } from './ReleaseNotice.js';

/**
 * Makes the settings of a version the current ones, after showing what changes.
 * @param {import('./FunctionPage.js').TabProps & { published: Api['PublishedVersion'] }} props
 */
export function RestoreVersion({ id, path, record, etag, reload, application, published }) {
  async function restore() {
    const stored = await requestOrAsk(
      'PUT',
      path,
      { ...published.function, version: undefined },
      { 'if-match': etag },
    ).finally(reload);
    if ('provider.digest' in changedSettings(stored, published.function)) {
      throw new Error(
        `The settings are restored, but not the image: ${describeSource(stored)} now refers to a different image. ` +
          `Tag the earlier image again, or call version ${published.version} through an alias.`,
      );
    }
    return `${id} has the settings of version ${published.version} again.`;
  }
  return html`
    <${DialogButton} label="Roll back to this version" title="Roll ${id} back to version ${published.version}" submit="Roll back" onSubmit=${restore}>
      <${ReleaseNotice} application=${application} />
      ${!application && html`<p>This applies to events, schedules and calls without a version. Aliases are not changed.</p>`}
      <${Facts} facts=${changedSettings(record, published.function)} />
    <//>
  `;
}
