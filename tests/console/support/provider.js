// An OpenID Connect provider on loopback: the package oidc-provider, with a login page of two links.

import { generateKeyPairSync, randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { writeFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { join } from 'node:path';
import { pathToFileURL } from 'node:url';

import { tool } from './browser.js';

const CLIENT = 'console';

/**
 * Starts a provider that knows the user `olga` of the group `support`, and stops it at the end of the test `t`.
 * Returns its `url`, and in `env` the settings for a broker at `brokerUrl`. Files go to `folder`.
 */
export async function startProvider(t, brokerUrl, folder) {
  const { default: Provider } = await import(pathToFileURL(tool.resolve('oidc-provider')));
  const server = createServer().listen(0, '127.0.0.1');
  t.after(() => server.close().closeAllConnections());
  await once(server, 'listening');
  // To the browser, `localhost` is another site than the broker's 127.0.0.1, as a real provider is.
  const url = `http://localhost:${server.address().port}`;
  const secret = randomUUID();
  const key = generateKeyPairSync('rsa', { modulusLength: 2048 }).privateKey.export({ format: 'jwk' });
  const provider = new Provider(url, {
    clients: [{ client_id: CLIENT, client_secret: secret, redirect_uris: [`${brokerUrl}/api/v1/session/oidc`] }],
    jwks: { keys: [key] },
    cookies: { keys: [randomUUID()] },
    pkce: { required: () => true },
    claims: { openid: ['sub', 'groups'], profile: ['name'], email: ['email'] },
    conformIdTokenClaims: false,
    ttl: { Interaction: 600, Session: 600, Grant: 600, AccessToken: 600, IdToken: 600 },
    findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, groups: ['support'] }) }),
    // The package's own login page loads a font from another host.
    features: { devInteractions: { enabled: false } },
  });
  const answer = provider.callback();
  server.on('request', (request, response) => (
    request.url.startsWith('/interaction/') ? interact(provider, request, response) : answer(request, response)
  ));

  writeFileSync(join(folder, 'keys.json'), JSON.stringify(await (await fetch(`${url}/jwks`)).json()));
  writeFileSync(join(folder, 'secret'), secret, { mode: 0o600 });
  const env = {
    FLOWSTONE_OIDC__ISSUER: url,
    FLOWSTONE_OIDC__AUDIENCE: 'flowstone',
    FLOWSTONE_OIDC__JWKS: join(folder, 'keys.json'),
    FLOWSTONE_OIDC__CLIENT_ID: CLIENT,
    FLOWSTONE_OIDC__CLIENT_SECRET_FILE: join(folder, 'secret'),
  };
  return { url, env };
}

async function interact(provider, request, response) {
  if (request.url.endsWith('?refuse')) return provider.interactionFinished(request, response, { error: 'access_denied' });
  if (!request.url.endsWith('?allow')) {
    return response.setHeader('content-type', 'text/html').end('<a href="?allow">Allow</a> <a href="?refuse">Refuse</a>');
  }
  const grant = new provider.Grant({ accountId: 'olga', clientId: CLIENT });
  grant.addOIDCScope((await provider.interactionDetails(request, response)).params.scope);
  return provider.interactionFinished(request, response, { login: { accountId: 'olga' }, consent: { grantId: await grant.save() } });
}
