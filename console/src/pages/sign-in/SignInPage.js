import { Card } from '../../components/Card.js';
import { ErrorNotice } from '../../components/ErrorNotice.js';
import { Field } from '../../components/Field.js';
import { Form } from '../../components/Form.js';
import { Page } from '../../components/Page.js';
import { html } from '../../lib/html.js';
import { signIn } from '../../lib/session.js';
import { SignInForms } from './SignInForms.js';

/** @param {{ refusal: unknown }} props why a sign-in through the provider has failed */
export function SignInPage({ refusal }) {
  return html`
    <${Page} title="Sign in" about="Closing this tab signs you out.">
      <${ErrorNotice} error=${refusal} />
      <${Card}><${SignInForms} /><//>
      <details class="card">
        <summary>Use a token or an API key</summary>
        <${Form} submit="Continue" onSubmit=${signIn}>
          <${Field} label="Token" name="token" type="password" required />
        <//>
      </details>
    <//>
  `;
}
