// Signing in and out.

import { access, hasUserSession, request, send, setCredential } from './api.js';

export const isAdmin = () => Boolean(access.value?.admin);

/**
 * Whether the user may only read a space.
 * @param {string} space
 */
export const isViewer = (space) => Boolean(access.value?.viewerSpaces?.includes(space));

/** Asks the node what the user may see. */
export async function loadAccess() {
  access.set(await request('GET', '/v1/access'));
}

/** @param {Fields} fields a token, or email and password */
export async function signIn({ token, email, password }) {
  // A browser does not send a header with other characters.
  if (token && !/^\s*[ -~]+\s*$/.test(token)) throw new Error('The token contains an invalid character, such as a curly quote.');
  setCredential(token ? { token: token.trim() } : await request('POST', '/api/v1/users/login', { email, password }));
  await loadAccess();
}

/** Ends the session. The page forgets it and its data, also if the node does not answer. */
export async function signOut() {
  try {
    if (hasUserSession()) await send('/api/v1/users/logout', { method: 'POST', signal: AbortSignal.timeout(3000) });
  } finally {
    setCredential(undefined);
    location.reload();
  }
}
