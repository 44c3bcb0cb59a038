// Tests a real node with third-party software: an OpenID Connect provider, and a client generator.
// `GENERATOR=openapi-generator` selects the second generator, which needs Java.

import assert from 'node:assert/strict'
import { generateKeyPairSync } from 'node:crypto'
import { once } from 'node:events'
import { mkdtemp, readFile, rm } from 'node:fs/promises'
import { createServer } from 'node:https'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { after, before, describe, test } from 'node:test'
import Provider from 'oidc-provider'
import { Agent, fetch } from 'undici'
import { PORT_BASE, REPOSITORY, run, startNode, TIMEOUT_MS, until } from './support.mjs'

const NODE_PORT = PORT_BASE + 4
const PROVIDER_PORT = PORT_BASE + 9
const ISSUER = `https://127.0.0.1:${PROVIDER_PORT}`
const AUDIENCE = 'https://chat.example.com'
const GENERATOR = process.env.GENERATOR ?? 'openapi-python-client'
/** The commands of docs/guides/generated-clients.md, with pinned versions. */
const GENERATE = {
  'openapi-python-client': `
    pip install --quiet --no-compile openapi-python-client==0.29.1
    openapi-python-client generate --url $DOCUMENT --meta none --output-path synod_client --fail-on-warning`,
  'openapi-generator': `
    pip install --quiet --no-compile openapi-generator-cli==7.26.0
    openapi-generator-cli generate -g python -i $DOCUMENT -o generated --package-name synod_client
    pip install --quiet ./generated`,
}

function rsaKey(members) {
  const { privateKey } = generateKeyPairSync('rsa', { modulusLength: 2048 })
  return { ...privateKey.export({ format: 'jwk' }), ...members }
}

/** Returns the request handler of a provider that publishes `keys`, and signs with the first. */
function provider(...keys) {
  const { kid, alg = 'RS256' } = keys[0]
  return new Provider(ISSUER, {
    jwks: { keys: [...keys, rsaKey({ use: 'enc' })] },
    clients: [
      {
        client_id: 'from-provider',
        client_secret: 'secret',
        grant_types: ['client_credentials'],
        response_types: [],
        id_token_signed_response_alg: alg,
      },
    ],
    ttl: { ClientCredentials: 600 },
    features: {
      clientCredentials: { enabled: true },
      devInteractions: { enabled: false },
      encryption: { enabled: true },
      resourceIndicators: {
        getResourceServerInfo: () => ({
          scope: '',
          accessTokenFormat: 'jwt',
          jwt: { sign: { alg, kid } },
        }),
      },
    },
  }).callback()
}

describe('other software', { timeout: 10 * TIMEOUT_MS, concurrency: true }, () => {
  let directory
  let node

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), 'synod-interop-'))
    const request = `req -x509 -newkey rsa:2048 -nodes -keyout provider.key -out provider.pem
      -subj /CN=provider -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE`
    await run(directory, 'openssl', request.split(/\s+/))
    // Start the node while the identity provider is not running yet.
    node = await startNode(
      directory,
      NODE_PORT,
      `[auth]\nca_file = "../provider.pem"\n[[auth.issuers]]\nissuer = "${ISSUER}"\naudience = "${AUDIENCE}"\n`,
    )
  })
  after(async () => {
    await node?.stop()
    await rm(directory, { recursive: true, force: true })
  })

  test('the keys of oidc-provider are discovered, and followed through a rotation', async (t) => {
    const cert = await readFile(join(directory, 'provider.pem'))
    const key = await readFile(join(directory, 'provider.key'))
    const oldest = rsaKey({ kid: '1', use: 'sig' })
    const previous = rsaKey({ kid: '2', use: 'sig', alg: 'RS256' })
    const newest = rsaKey({ kid: '3', use: 'sig', alg: 'PS256' })
    let handler
    const server = createServer({ cert, key }, (request, response) => handler(request, response))
    const stopProvider = () => server.close().closeAllConnections()
    t.after(stopProvider)

    async function getToken(resource = AUDIENCE) {
      const response = await fetch(`${ISSUER}/token`, {
        method: 'POST',
        headers: { authorization: `Basic ${btoa('from-provider:secret')}` },
        body: new URLSearchParams({ grant_type: 'client_credentials', resource }),
        dispatcher: new Agent({ connect: { ca: cert } }),
      })
      const body = await response.json()
      assert.ok(response.ok, JSON.stringify(body))
      return body.access_token
    }
    async function present(token) {
      const headers = { authorization: `Bearer ${token}` }
      const response = await fetch(`${node.plainUrl}/v1/conversations`, { headers })
      return { ...(await response.json()), status: response.status }
    }

    handler = provider(oldest, previous)
    await once(server.listen(PROVIDER_PORT, '127.0.0.1'), 'listening')
    const first = await getToken()
    assert.equal((await present(first)).status, 200)
    const foreign = await present(await getToken('https://other.example.com'))
    assert.deepEqual([foreign.status, foreign.field], [401, 'aud'])

    handler = provider(previous, oldest)
    const second = await getToken()
    handler = provider(newest, previous)
    const third = await getToken()
    await until('the new key is accepted', async () => (await present(third)).status === 200)

    stopProvider()
    assert.equal((await present(first)).status, 401, 'its key was withdrawn')
    assert.equal((await present(second)).status, 200)
    assert.equal((await present(third)).status, 200)
  })

  test(`${GENERATOR} gives a working client`, async () => {
    const script = `
      python3 -m venv .venv
      . .venv/bin/activate
      ${GENERATE[GENERATOR]}
      PYTHONPATH=. python "$SCRIPT" ${GENERATOR}`
    const operator = await readFile(join(directory, 'synod/contexts/synod-dev.operator'), 'utf8')
    await run(directory, 'sh', ['-ec', script], {
      DOCUMENT: `${node.plainUrl}/openapi.json`,
      SCRIPT: join(REPOSITORY, 'tests/external-clients/with_generated_client.py'),
      SYNOD_URL: node.plainUrl,
      SYNOD_API_KEY: node.apiKey,
      SYNOD_OPERATOR_TOKEN: operator.trim(),
    })
  })
})
