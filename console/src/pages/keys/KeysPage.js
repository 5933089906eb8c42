import { Card } from '../../components/Card.js';
import { Page } from '../../components/Page.js';
import { hasUserSession } from '../../lib/api.js';
import { html } from '../../lib/html.js';
import { SignInForms } from '../sign-in/SignInForms.js';
import { KeyList } from './KeyList.js';

export function KeysPage() {
  return html`
    <${Page} title="API keys" about="Credentials for programs that act in your name">
      ${hasUserSession() ? html`<${KeyList} />` : html`<${Card} title="Keys belong to a user: sign in as one"><${SignInForms} /><//>`}
    <//>
  `;
}
