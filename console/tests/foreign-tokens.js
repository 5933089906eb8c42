// A job with a token in GitHub's format deploys an application whose domain and routes require tokens.

import assert from 'node:assert/strict';
import { constants, createHmac, generateKeyPairSync, sign } from 'node:crypto';
import { once } from 'node:events';
import { readFileSync, writeFileSync } from 'node:fs';
import { createServer, request } from 'node:http';
import { text } from 'node:stream/consumers';
import { adminToken, api, dir, nodes, send, settle } from './support/cluster.js';
import { asAdmin, hearth } from './support/command.js';
import { eventually, step } from './support/wait.js';

const { ISSUER } = process.env;
const SHOP = '/v1/spaces/shop';
const JOB = {
  sub: 'repo:acme/shop:ref:refs/heads/main',
  repository: 'acme/shop',
  repository_id: '74',
  ref: 'refs/heads/main',
  event_name: 'push',
  aud: nodes[0].config,
};
const rsa = generateKeyPairSync('rsa', { modulusLength: 2048 });
const PAIRS = {
  rsa,
  ES256: generateKeyPairSync('ec', { namedCurve: 'P-256' }),
  ES384: generateKeyPairSync('ec', { namedCurve: 'P-384' }),
};

function jwt(claims, alg = 'RS256', kid = alg in PAIRS ? alg : 'rsa') {
  const parts = [
    { alg, kid },
    { iss: ISSUER, exp: Math.floor(Date.now() / 1000) + 600, ...claims },
  ];
  const message = parts.map((part) => Buffer.from(JSON.stringify(part)).toString('base64url')).join('.');
  if (alg === 'none') return `${message}.`;
  if (alg === 'HS256')
    return `${message}.${createHmac('sha256', rsa.publicKey.export({ type: 'spki', format: 'pem' }))
      .update(message)
      .digest('base64url')}`;
  const key = { key: (PAIRS[alg] ?? rsa).privateKey, dsaEncoding: 'ieee-p1363' };
  if (alg.startsWith('PS'))
    Object.assign(key, { padding: constants.RSA_PKCS1_PSS_PADDING, saltLength: alg.slice(2) / 8 });
  return `${message}.${sign(`sha${alg.slice(2)}`, Buffer.from(message), key).toString('base64url')}`;
}

// The issuer, GitHub's endpoint for a job's token, and the functions.
const calls = [];
let fetches = 0;
const server = createServer(async (request, response) => {
  const { pathname, searchParams } = new URL(request.url, ISSUER);
  const answer = (body) => response.end(JSON.stringify(body));
  if (pathname.startsWith('/.well-known/')) return answer({ issuer: ISSUER, jwks_uri: `${ISSUER}/keys` });
  if (pathname === '/job')
    return answer({
      value: jwt({ ...JOB, ...JSON.parse(request.headers.authorization.slice(7)), aud: searchParams.get('audience') }),
    });
  if (pathname === '/keys') {
    fetches++;
    return answer({
      keys: Object.entries(PAIRS).map(([kid, pair]) => ({ kid, ...pair.publicKey.export({ format: 'jwk' }) })),
    });
  }
  calls.push({ headers: request.headers, body: await text(request) });
  answer(pathname === '/gate' ? { authorization: { principalId: 'gate' } } : { statusCode: 200, body: 'ran' });
});
await once(server.listen(new URL(ISSUER).port, '127.0.0.1'), 'listening');

const onGitHub = (line, claims = {}) =>
  hearth(line, {
    ACTIONS_ID_TOKEN_REQUEST_URL: `${ISSUER}/job?api-version=2.0`,
    ACTIONS_ID_TOKEN_REQUEST_TOKEN: JSON.stringify(claims),
  });
const trust = () => asAdmin(`trust add deploy --space shop --issuer ${ISSUER} --repository-id 74 --branch main`);
const user = (claims, ...header) =>
  jwt({ sub: 'adä', aud: ['shop', 'other'], scope: 'orders profile', ...claims }, ...header);

async function visit(path, token, headers, method = 'GET') {
  const options = {
    method,
    agent: false,
    headers: { space: 'shop', ...(token && { authorization: `Bearer ${token}` }), ...headers },
  };
  const [response] = await once(request(nodes[1].events + path, options).end(), 'response');
  return response.resume();
}

const FORMATS = {
  raw: ({ headers }) => JSON.parse(headers['x-hearth-authorization']),
  envelope: ({ body }) => JSON.parse(body).extensions.eventgateway.authorization,
  'apigateway-v1': ({ body }) => JSON.parse(body).requestContext.authorizer,
  'apigateway-v2': ({ body }) => JSON.parse(body).requestContext.authorizer.jwt,
};
const ENTRANCES = [{}, { host: 'shop.example.com' }];
const REQUIRED = { issuer: ISSUER, audience: 'shop', scopes: ['orders'] };

async function addWebhook(functionId, eventFormat, guards, name = `shop.example.com/${functionId}`) {
  await api('POST', `${SHOP}/functions`, {
    functionId,
    eventFormat,
    type: 'http',
    provider: { url: `${ISSUER}/${functionId}` },
  });
  await api('POST', `${SHOP}/domains`, { name, functionId, ...guards });
  await api('POST', `${SHOP}/subscriptions`, {
    event: 'http',
    method: 'GET',
    path: `/${functionId}`,
    functionId,
    ...guards,
  });
}

await addWebhook('gate', 'envelope', {}, 'shop.example.com');
await addWebhook('both', 'raw', { jwt: REQUIRED, authorizerId: 'gate' });
for (const format of Object.keys(FORMATS)) await addWebhook(format, format, { jwt: REQUIRED });
writeFileSync(
  `${dir}/hearth.toml`,
  `app = "shop"
space = "shop"
[functions.web]
image.from = "hearth-example-hello-world:latest"
contract = "stdio"
domains = ["shop.example.com/web"]
routes = [{ method = "GET", path = "/web" }]
jwt = { issuer = "${ISSUER}", audience = "shop" }
`,
);
await asAdmin('space set --space shop --domains shop.example.com');
await trust();

await step('jobs of another repository, of a pull request and of another branch are refused', async () => {
  await assert.rejects(onGitHub('up', { repository_id: '75' }), /no trust rule.*repository ID 75/);
  await assert.rejects(onGitHub('up', { event_name: 'pull_request', ref: 'refs/pull/1/merge' }), /pull request/);
  await assert.rejects(onGitHub('up', { event_name: 'pull_request_target' }), /pull request/);
  await assert.rejects(onGitHub('up', { ref: 'refs/heads/topic' }), /branch is topic, expected main/);
  await assert.rejects(hearth('up', { HEARTH_ID_TOKEN: jwt({ ...JOB, aud: 'sts' }) }), /another audience/);
});

await step('hearth up deploys on GitHub, and the release names the repository', async () => {
  await onGitHub('up');
  const { author, status } = await api('GET', `${SHOP}/applications/shop/releases/1`);
  assert.deepEqual([author, status], ['acme/shop', 'live']);
  const gitLab = jwt({ aud: JOB.aud, project_id: '74', project_path: 'acme/shop', ref: 'main', ref_type: 'branch' });
  assert.match((await hearth('releases', { HEARTH_ID_TOKEN: gitLab })).stdout, /acme\/shop/);
  await settle();
  for (const entrance of ENTRANCES) {
    assert.equal((await visit('/web', '', entrance)).statusCode, 401);
    await eventually(async () => assert.equal((await visit('/web', user(), entrance)).statusCode, 200));
  }
  return author;
});

await step('the token of a job stays in its space, creates no access, and ends with its rule', async () => {
  const job = await api('POST', `${nodes[0].functions}/api/v1/oidc/exchange`, { token: jwt(JOB) });
  for (const url of [
    `${nodes[0].functions}/api/v1/keys`,
    `${SHOP}/trust-rules`,
    '/v1/users',
    '/v1/spaces/default/functions',
  ]) {
    assert.equal((await send('POST', url, {}, job)).status, 403, url);
  }
  const logs = await send('GET', `${nodes[2].config}${SHOP}/functions/raw/logs?follow=true`, undefined, job);
  assert.equal(logs.status, 200);
  await asAdmin('trust remove deploy --space shop');
  await trust();
  await Promise.allSettled([logs.text()]);
  assert.equal((await send('GET', `${nodes[2].config}${SHOP}/functions`, undefined, job)).status, 401);
});

await step('functions of each format get the verified claims, and no forged ones', async () => {
  for (const entrance of ENTRANCES) {
    for (const [name, read] of Object.entries({ ...FORMATS, both: FORMATS.raw })) {
      const forged = { ...entrance, 'x-hearth-authorization': 'forged', x_hearth_authorization: 'forged' };
      await eventually(async () => assert.equal((await visit(`/${name}`, user(), forged)).statusCode, 200, name));
      const { claims, scopes } = read(calls.at(-1));
      assert.deepEqual([claims.sub, scopes], ['adä', ['orders', 'profile']], name);
      assert.deepEqual(claims.aud, name.startsWith('apigateway') ? '[shop other]' : ['shop', 'other']);
    }
    assert.equal(FORMATS.raw(calls.at(-1)).principalId, 'gate');
  }
  assert.doesNotMatch(JSON.stringify(calls), /forged/);
  for (const alg of ['RS384', 'RS512', 'PS256', 'PS384', 'PS512', 'ES256', 'ES384']) {
    assert.equal((await visit('/raw', user({}, alg))).statusCode, 200, alg);
  }
});

await step('no other request reaches a function, and unknown keys cause one fetch', async () => {
  calls.length = fetches = 0;
  const invalid = [
    undefined,
    adminToken,
    user({ exp: 1 }),
    user({ iss: `${ISSUER}/x` }),
    user({ aud: 'x' }),
    user({}, 'none'),
    user({}, 'HS256'),
  ];
  invalid.push(...Array.from({ length: 20 }, (_, kid) => user({}, 'RS256', `${kid}`)));
  for (const entrance of ENTRANCES) {
    for (const token of invalid) {
      const { statusCode, headers } = await visit('/raw', token, entrance);
      assert.equal(statusCode, 401);
      assert.match(headers['www-authenticate'], token ? /^Bearer error="invalid_token"/ : /^Bearer$/);
    }
    assert.equal((await visit('/raw', user({ scope: 'profile' }), entrance)).statusCode, 403);
    assert.equal(
      (await visit('/raw', '', { ...entrance, authorization: [`Bearer ${user()}`, 'Bearer b'] })).statusCode,
      401,
    );
    const preflight = { ...entrance, origin: 'https://app.example', 'access-control-request-method': 'GET' };
    assert.ok((await visit('/raw', '', preflight, 'OPTIONS')).statusCode < 300);
  }
  assert.equal((await visit('/%72aw', '', ENTRANCES[1])).statusCode, 400);
  assert.equal((await visit('/gate', user())).statusCode, 401);
  assert.equal((await visit('/envelope', user(), { event: 'order.paid' })).statusCode, 401);
  assert.deepEqual([calls, fetches], [[], 1]);
});

await step('keys are fetched under the outbound rules', async () => {
  const issuer = ISSUER.replace('127.0.0.1', '127.0.0.2');
  await api('POST', `${SHOP}/trust-rules`, { name: 'near', issuer, audience: 'a', subject: 's' });
  const response = await send('POST', `${nodes[0].functions}/api/v1/oidc/exchange`, {
    token: jwt({ iss: issuer, aud: 'a', sub: 's' }),
  });
  assert.match(await response.text(), /not in outbound.allow/);
});

await step('a misspelled issuer and a removed guard get a warning', async () => {
  const added = await asAdmin(
    `domain add shop.example.com/typo raw --space shop --jwt-issuer ${ISSUER}/ --jwt-audience shop`,
  );
  assert.match(added.stderr, /cannot be fetched.*names the issuer/);
  const { findings } = await api('GET', '/v1/cluster/findings');
  assert.equal(findings.filter(({ check }) => check === 'identity_providers').length, 1);
  writeFileSync(`${dir}/hearth.toml`, readFileSync(`${dir}/hearth.toml`, 'utf8').replace(/jwt = .*/, 'jwt = false'));
  assert.match((await onGitHub('up')).stderr, /domain shop.example.com\/web loses its jwt/);
});

process.exit(0);
