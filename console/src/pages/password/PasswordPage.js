import { Card } from '../../components/Card.js';
import { DialogButton } from '../../components/DialogButton.js';
import { Field } from '../../components/Field.js';
import { Page } from '../../components/Page.js';
import { access, hasUserSession, sendChecked } from '../../lib/api.js';
import { html } from '../../lib/html.js';
import { signIn } from '../../lib/session.js';

export function PasswordPage() {
  const email = access.value?.email ?? '';

  /** @param {Fields} fields */
  async function change({ password, newPassword, repeated }) {
    if (newPassword !== repeated) throw new Error('The new passwords do not match. Nothing was changed.');
    const body = { password, newPassword };
    await sendChecked('/api/v1/users/me/password', { method: 'POST', body, checksPassword: true });
    // The change has ended this session too.
    await signIn({ email, password: newPassword });
    return 'Changed your password.';
  }

  const changeButton = html`
    <${DialogButton} label="Change password" submit="Save" tone="primary" onSubmit=${change}>
      <${Field} label="Current password" name="password" type="password" autocomplete="current-password" required />
      <${Field} label="New password" name="newPassword" type="password" autocomplete="new-password" hint="At least 8 characters." required />
      <${Field} label="Repeat the new password" name="repeated" type="password" autocomplete="new-password" required />
    <//>
  `;
  const note = hasUserSession()
    ? 'A new password signs you out everywhere else. Your API keys keep working.'
    : 'You are not signed in with a user account, so there is no password to change.';
  return html`
    <${Page} title="Password" about=${email} actions=${hasUserSession() && changeButton}><${Card}><p>${note}</p><//><//>
  `;
}
