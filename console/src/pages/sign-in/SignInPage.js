import { Card } from '../../components/Card.js';
import { Field } from '../../components/Field.js';
import { Form } from '../../components/Form.js';
import { Page } from '../../components/Page.js';
import { html } from '../../lib/html.js';
import { signIn } from '../../lib/session.js';
import { PasswordForm } from './PasswordForm.js';

export function SignInPage() {
  return html`
    <${Page} title="Sign in" about="You stay signed in until you sign out or close this tab.">
      <${Card}><${PasswordForm} /><//>
      <details class="card">
        <summary>Use a token or an API key</summary>
        <${Form} submit="Continue" onSubmit=${signIn}>
          <${Field} label="Token" name="token" type="password" required />
        <//>
      </details>
    <//>
  `;
}
