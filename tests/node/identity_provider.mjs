// A certified OpenID Connect provider: node identity_provider.mjs SETTINGS.json.
// Every name can log in, without a password. The part before a hyphen is its group.

import { randomUUID } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { createServer } from 'node:https';
import Provider from 'oidc-provider';

const { issuer, certs, keys, clients } = JSON.parse(readFileSync(process.argv[2], 'utf8'));
const groupsOf = name => [name.split('-')[0]];

const provider = new Provider(issuer, {
  clients,
  jwks: { keys },
  cookies: { keys: ['only for tests'] },
  pkce: { required: () => true },
  claims: { email: ['email'], profile: ['groups', 'jti'] },
  conformIdTokenClaims: false,
  issueRefreshToken: () => true,
  // Without `jti`, a token that is renewed within the same second would equal the one before.
  findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, email: `${sub}@shop.test`, groups: groupsOf(sub), jti: randomUUID() }) }),
  extraTokenClaims: (_, token) => ({ groups: groupsOf(token.clientId) }),
  // The provider's own pages load a font from the internet.
  renderError: (context, problem) => { context.body = problem; },
  features: {
    devInteractions: { enabled: false },
    clientCredentials: { enabled: true },
    resourceIndicators: { getResourceServerInfo: () => ({ scope: '', audience: 'holdfast', accessTokenFormat: 'jwt' }) },
  },
});

async function logIn(request, response) {
  const accountId = new URL(request.url, issuer).searchParams.get('account');
  if (!accountId) return response.setHeader('Content-Type', 'text/html').end('<form><input name="account" aria-label="Account"></form>');
  const { params } = await provider.interactionDetails(request, response);
  const grant = new provider.Grant({ accountId, clientId: params.client_id });
  grant.addOIDCScope(params.scope);
  await provider.interactionFinished(request, response, { login: { accountId }, consent: { grantId: await grant.save() } });
}

const protocol = provider.callback();
const tls = { cert: readFileSync(`${certs}/server.pem`), key: readFileSync(`${certs}/server.key`) };
createServer(tls, (request, response) => (request.url.startsWith('/interaction/') ? logIn : protocol)(request, response))
  .listen(new URL(issuer).port, '127.0.0.1', () => console.log('listening'));
