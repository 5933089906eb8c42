import { Card } from '../../components/Card.js';
import { Page } from '../../components/Page.js';
import { hasUserSession } from '../../lib/api.js';
import { html } from '../../lib/html.js';
import { SignInForms } from '../sign-in/SignInForms.js';
import { KeyList } from './KeyList.js';

export function KeysPage() {
  return html`
    <${Page} title="API keys" about="Credentials for programs that act on your behalf">
      ${hasUserSession() ? html`<${KeyList} />` : html`<${Card} title="Sign in with a user account to manage API keys"><${SignInForms} /><//>`}
    <//>
  `;
}
