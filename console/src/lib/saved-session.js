// Keeps the session over a reload. This storage belongs to one tab and to the console's origin, which includes its port.
// A cookie would also go to functions on the other ports of the host.

const KEY = 'hearth.session';
const ATTEMPT_KEY = 'hearth.sign-in';

/** @typedef {{ token: string, refreshToken?: string }} SavedSession */

/** @returns {SavedSession | undefined} */
export function loadSession() {
  try {
    const saved = JSON.parse(sessionStorage.getItem(KEY) ?? 'null');
    return typeof saved?.token === 'string' ? saved : undefined;
  } catch {
    return undefined;
  }
}

/** @param {SavedSession | undefined} session */
export function saveSession(session) {
  try {
    if (session)
      sessionStorage.setItem(KEY, JSON.stringify({ token: session.token, refreshToken: session.refreshToken }));
    else sessionStorage.removeItem(KEY);
  } catch {
    // The browser forbids storage, so the session ends with the page.
  }
}

/** @param {Fields} attempt a sign-in for which this tab leaves for the identity provider */
export const saveAttempt = (attempt) => sessionStorage.setItem(ATTEMPT_KEY, JSON.stringify(attempt));

/** @returns {Partial<Fields>} */
export function takeAttempt() {
  const saved = sessionStorage.getItem(ATTEMPT_KEY);
  sessionStorage.removeItem(ATTEMPT_KEY);
  return JSON.parse(saved ?? '{}');
}
