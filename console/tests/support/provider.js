// npm's oidc-provider on loopback, with people, keys and an outage that a test controls.

import { generateKeyPairSync, randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { createServer } from 'node:http';
import Provider from 'oidc-provider';

const { ISSUER, REDIRECT_URL, CLIENT_SECRET } = process.env;

/** The groups of each person. */
export const groups = {};

const server = createServer((request, response) => handle(request, response));
let handle;

/** Replaces the signing key. */
export function rotate() {
  const key = generateKeyPairSync('rsa', { modulusLength: 2048 }).privateKey.export({ format: 'jwk' });
  const grants = ['authorization_code', 'client_credentials'];
  handle = new Provider(ISSUER, {
    clients: [
      { client_id: 'hearth', client_secret: CLIENT_SECRET, redirect_uris: [REDIRECT_URL], grant_types: grants },
    ],
    jwks: { keys: [{ ...key, kid: randomUUID() }] },
    pkce: { required: () => true },
    claims: { email: ['email'], profile: ['groups'] },
    findAccount: (_, sub) => ({
      accountId: sub,
      claims: () => ({ sub, email: `${sub}@example.com`, groups: groups[sub] }),
    }),
    features: {
      clientCredentials: { enabled: true },
      resourceIndicators: {
        getResourceServerInfo: () => ({ scope: 'orders', audience: 'shop', accessTokenFormat: 'jwt' }),
      },
    },
  }).callback();
}

export async function start() {
  rotate();
  await once(server.listen(new URL(ISSUER).port, '127.0.0.1'), 'listening');
}

export function stop() {
  server.close();
  server.closeAllConnections();
}

/** An access token for the audience `shop`. */
export async function accessToken() {
  const response = await fetch(`${ISSUER}/token`, {
    method: 'POST',
    headers: { authorization: `Basic ${btoa(`hearth:${CLIENT_SECRET}`)}`, connection: 'close' },
    body: new URLSearchParams({ grant_type: 'client_credentials', resource: 'urn:shop', scope: 'orders' }),
  });
  return (await response.json()).access_token;
}

/** Fills in the provider's pages. */
export async function authenticate(page, name) {
  await page.locator('[name=login]').fill(name);
  await page.locator('[name=password]').fill('any');
  await page.getByRole('button', { name: 'Sign-in' }).click();
  await page.getByRole('button', { name: 'Continue' }).click();
}
