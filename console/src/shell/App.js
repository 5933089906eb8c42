import { Pending } from '../components/Pending.js';
import { access } from '../lib/api.js';
import { html } from '../lib/html.js';
import { finishSignIn } from '../lib/provider-sign-in.js';
import { followAccess, loadAccess } from '../lib/session.js';
import { useStore } from '../lib/store.js';
import { SignInPage } from '../pages/sign-in/SignInPage.js';
import { useEffect, useState } from '../vendor/hooks.js';
import { Brand } from './Brand.js';
import { Shell } from './Shell.js';

/** Shows the console, or the sign-in page if the node wants a credential. */
export function App() {
  const caller = useStore(access);
  const [error, setError] = useState();
  const [refusal, setRefusal] = useState();
  const connect = () => loadAccess().catch((error) => (error.status === 401 ? access.set(null) : setError(error)));
  useEffect(() => void finishSignIn().catch(setRefusal).then(connect), []);
  useEffect(followAccess, []);
  if (caller) return html`<${Shell} caller=${caller} />`;
  return html`
    <main class="sign-in stack">
      <${Brand} />
      ${caller === null ? html`<${SignInPage} refusal=${refusal} />` : html`<${Pending} resource=${{ error, reload: connect }} />`}
    </main>
  `;
}
