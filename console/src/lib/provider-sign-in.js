// Signing in through the identity provider. This tab keeps the PKCE verifier while it is at the provider.

import { request, setCredential } from './api.js';
import { saveAttempt, takeAttempt } from './saved-session.js';

/** @param {Uint8Array} bytes */
const base64url = (bytes) =>
  btoa(String.fromCharCode(...bytes))
    .replaceAll('+', '-')
    .replaceAll('/', '_')
    .replaceAll('=', '');

/** Leaves for the provider's page. */
export async function startSignIn() {
  if (!isSecureContext) throw new Error('Open the console with HTTPS to sign in through the provider.');
  const codeVerifier = base64url(crypto.getRandomValues(new Uint8Array(32)));
  const digest = await crypto.subtle.digest('SHA-256', new TextEncoder().encode(codeVerifier));
  const { url, state } = await request('POST', '/api/v1/oidc/start', {
    codeChallenge: base64url(new Uint8Array(digest)),
    returnTo: `${location.origin}/console/`,
  });
  saveAttempt({ state, codeVerifier, page: location.hash });
  location.assign(url);
}

/** Redeems the code in the address, if there is one, and goes back to the page at which the sign-in started. */
export async function finishSignIn() {
  const answer = Object.fromEntries(new URLSearchParams(location.search));
  if (!answer.state) return;
  const { state, codeVerifier, page = '' } = takeAttempt();
  history.replaceState(null, '', location.pathname + page);
  if (answer.state !== state) throw new Error('This sign-in did not start in this tab. Sign in again.');
  if (!answer.code)
    throw new Error(`The identity provider rejected the sign-in: ${answer.error_description ?? answer.error}`);
  setCredential(await request('POST', '/api/v1/oidc/token', { code: answer.code, state, codeVerifier }));
}
