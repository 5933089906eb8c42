// Signing in and out.

import { access, hasUserSession, request, send, setCredential } from './api.js';
import { writeJson } from './json.js';

const ACCESS_INTERVAL_MS = 5000;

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

/**
 * Keeps `access` current while somebody is signed in and the page is visible.
 * @returns {() => void} stops
 */
export function followAccess() {
  let isAsking = false;
  const timer = setInterval(async () => {
    if (!access.value || document.hidden || isAsking) return;
    isAsking = true;
    // The pages report a node that does not respond.
    const current = await request('GET', '/v1/access').catch(() => undefined);
    isAsking = false;
    if (current && access.value && writeJson(current) !== writeJson(access.value)) access.set(current);
  }, ACCESS_INTERVAL_MS);
  return () => clearInterval(timer);
}

/** @param {Fields} fields a token, or email and password */
export async function signIn({ token, email, password }) {
  // A browser does not send a header with other characters.
  if (token && !/^\s*[ -~]+\s*$/.test(token))
    throw new Error('The token contains an invalid character, such as a curly quote.');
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
