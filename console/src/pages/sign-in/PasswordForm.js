import { Field } from '../../components/Field.js';
import { Form } from '../../components/Form.js';
import { html } from '../../lib/html.js';
import { signIn } from '../../lib/session.js';

export function PasswordForm() {
  return html`
    <${Form} submit="Sign in" onSubmit=${signIn}>
      <${Field} label="Email" name="email" inputmode="email" autocomplete="username" required />
      <${Field} label="Password" name="password" type="password" autocomplete="current-password" required />
    <//>
  `;
}
