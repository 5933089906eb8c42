import { Form } from '../../components/Form.js';
import { html } from '../../lib/html.js';
import { startSignIn } from '../../lib/provider-sign-in.js';
import { useResource } from '../../lib/resource.js';
import { PasswordForm } from './PasswordForm.js';

/** The ways in which users sign in to this cluster. */
export function SignInForms() {
  /** @type {Resource<Api['SignInMethods']>} */
  const methods = useResource('/api/v1/oidc');
  const { issuer, passwords = true } = methods.data ?? {};
  const form = html`<${PasswordForm} />`;
  return html`
    <div class="stack">
      ${issuer && html`<${Form} submit="Sign in with ${new URL(issuer).host}" onSubmit=${startSignIn} />`}
      ${passwords ? form : html`<details><summary>Sign in with a recovery admin password</summary>${form}</details>`}
    </div>
  `;
}
