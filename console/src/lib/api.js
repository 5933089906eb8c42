// Requests to the node's APIs. Only this module reads the credential.

import { readJson, readResponse, writeJson } from './json.js';
import { loadSession, saveSession } from './saved-session.js';
import { Store } from './store.js';

/** @typedef {{ api?: keyof typeof ORIGINS, method?: string, body?: unknown, headers?: Fields, signal?: AbortSignal, checksPassword?: boolean }} Options */
/** @typedef {{ token: string, refreshToken?: string, renewal?: Promise<void> }} Session */

const TIMEOUT_MS = 60_000;

const [functions, events, config] = (document.documentElement.dataset.apis ?? '')
  .split(' ')
  .map((url) => new URL(url).origin);
// At any other address, the page came through a proxy, which routes by path.
const ORIGINS = [functions, config].includes(location.origin)
  ? { functions, events, config }
  : { functions: location.origin, events, config: location.origin };

/** What the user may see; `null` if they have to sign in, `undefined` until that is known. */
export const access = new Store(/** @type {Api['CallerAccess'] | null | undefined} */ (undefined));

/** @type {Session | undefined} */
let credential = loadSession();

// A duplicated tab has a copy of the refresh token, and a second use of that would end the session.
const renewals = new BroadcastChannel('hearth.renewals');
renewals.onmessage = (/** @type {MessageEvent} */ { data }) => {
  if (credential?.refreshToken === data.used) setCredential(data.renewed);
};

/** A response with an error status. */
export class ApiError extends Error {
  /**
   * @param {number} status
   * @param {string} body
   * @param {string | null} [reason]
   */
  constructor(status, body, reason) {
    super(body || `The node responded with status ${status}.`);
    this.status = status;
    this.reason = reason;
    try {
      const { error, errors } = readJson(body);
      this.message = error ?? errors[0].message;
    } catch {
      // Proxies and unknown paths answer with plain text.
    }
  }
}

/** A request without a response. It may have had its effect. */
export class NoResponse extends Error {}

/** @param {Session | undefined} next */
export function setCredential(next) {
  credential = next;
  saveSession(next);
}

export const hasCredential = () => Boolean(credential);

/** Whether a user has signed in as a person, which managing API keys requires. */
export const hasUserSession = () => Boolean(credential?.refreshToken);

/**
 * Sends a request, and renews an expired session. A body that is a string is sent as it is.
 * @param {string} path
 * @param {Options} options
 */
export async function send(path, options = {}) {
  const used = credential;
  const response = await sendOnce(path, options);
  if (!used || response.status !== 401 || !response.headers.has('x-hearth-error')) return response;
  // The password was wrong, and a second attempt would count as another failed login.
  if (options.checksPassword) return response;
  // A refresh token is valid once, so concurrent requests share one renewal.
  if (credential === used) await (used.renewal ??= renew(used));
  return credential ? sendOnce(path, options) : response;
}

/**
 * Like `send`, but throws for an error status.
 * @param {string} path
 * @param {Options} [options]
 */
export async function sendChecked(path, options) {
  const response = await send(path, options);
  if (!response.ok) throw new ApiError(response.status, await response.text(), response.headers.get('x-hearth-reason'));
  return response;
}

/**
 * Sends a request and returns the JSON of its response.
 * @param {string} method
 * @param {string} path
 * @param {unknown} [body]
 * @param {Fields} [headers]
 * @param {AbortSignal} [signal] replaces the default timeout
 */
export async function request(method, path, body, headers, signal) {
  const response = await sendChecked(path, { method, body, headers, signal });
  return response.status === 204 ? undefined : readResponse(await response.text());
}

/**
 * Like `request`. If the node requires a confirmation, shows the user what is at stake, and asks.
 * @param {string} method
 * @param {string} path
 * @param {unknown} [body]
 * @param {Fields} [headers]
 * @param {AbortSignal} [signal]
 */
export async function requestOrAsk(method, path, body, headers, signal) {
  const url = `${path}${path.includes('?') ? '&' : '?'}confirm=`;
  try {
    return await request(method, `${url}false`, body, headers, signal);
  } catch (error) {
    const needsConfirmation = error instanceof ApiError && error.reason === 'confirmation_required';
    if (!needsConfirmation || !confirm(`${error.message}\n\nContinue?`)) throw error;
    return request(method, `${url}true`, body, headers, signal);
  }
}

/**
 * @param {string} path
 * @param {Options} options
 */
async function sendOnce(path, { api, method, body, headers, signal = AbortSignal.timeout(TIMEOUT_MS) }) {
  // A browser resolves such a segment, and the request would reach another record.
  if (/\/\.\.?(\/|\?|$)/.test(path)) throw new Error('The names “.” and “..” cannot be used in a browser.');
  const origin = ORIGINS[api ?? (path.startsWith('/v1/') ? 'config' : 'functions')];
  try {
    return await fetch(origin + path, {
      method,
      signal,
      credentials: 'omit',
      cache: 'no-store',
      body: typeof body === 'string' ? body : writeJson(body),
      headers: {
        ...(body !== undefined && { 'content-type': 'application/json' }),
        ...(credential && { authorization: `Bearer ${credential.token}` }),
        ...headers,
      },
    });
  } catch (cause) {
    const doubt = method && method !== 'GET' ? ' The request may still have arrived.' : '';
    throw new NoResponse(`No response from ${origin}.${doubt}`, { cause });
  }
}

/** @param {Session} expired */
async function renew(expired) {
  const { refreshToken } = expired;
  try {
    const response =
      refreshToken && (await sendOnce('/api/v1/users/refresh', { method: 'POST', body: { refreshToken } }));
    if (response && !response.ok && response.status !== 401) throw new ApiError(response.status, await response.text());
    const renewed = response && response.ok ? readResponse(await response.text()) : undefined;
    if (credential !== expired) return;
    setCredential(renewed);
    if (renewed) renewals.postMessage({ used: refreshToken, renewed });
    else access.set(null);
  } catch (error) {
    // The session may still be valid: the next request tries again.
    expired.renewal = undefined;
    throw error;
  }
}
