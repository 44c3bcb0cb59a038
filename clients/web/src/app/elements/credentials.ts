// Checks of an element's URL and tokens, with errors that tell a developer what to do.

import {
  SynodError,
  type Problem,
  type SessionTokens,
  type TokenProvider,
  type TokenRequest,
} from '@synod/sdk'
import type { paths } from '@synod/sdk/server'
import { t } from '../i18n'

export type Token = Awaited<ReturnType<TokenProvider>>

/** How long to wait for a token. This equals the SDK's own timeout. */
const TOKEN_TIMEOUT_MS = 30_000
/**
 * Calls of token functions run one at a time. If one hangs, the next call waits for it for at most
 * this long.
 */
const TURN_MS_MAX = 5_000

let lastTurn: Promise<unknown> = Promise.resolve()

/**
 * Calls a token function once the earlier calls of all elements have finished.
 *
 * Two concurrent calls could present the same refresh token. A provider that rotates refresh tokens
 * would then end the sign-in (RFC 9700, section 4.14.2).
 */
export function requestToken(provider: TokenProvider, request: TokenRequest): Promise<Token> {
  const token = lastTurn.then(() => provider(request))
  const timeout = lastTurn.then(() => new Promise((resolve) => setTimeout(resolve, TURN_MS_MAX)))
  lastTurn = Promise.race([token, timeout]).catch(() => {})
  return token
}

function localError(problem: Pick<Problem, 'code' | 'detail'> & Partial<Problem>, cause?: unknown) {
  const defaults = { retryable: false, retryAfter: 0, unknown: false, expected: 0 }
  return new SynodError({ ...defaults, ...problem }, { cause })
}

export const invalid = (field: string, rule: string): SynodError =>
  localError({ code: 'invalid_request', field, detail: `"${field}" ${rule}.` })

export const signedOut = (): SynodError =>
  localError({ code: 'signed_out', detail: 'The user is not signed in.' })

export function checkUrl(url: string): void {
  if (!/^https?:\/\//.test(url) || !URL.canParse(url))
    throw invalid('url', 'must be the address of a node, such as https://chat.example.com')
}

/** Returns a token's `sub`, which selects the user's store. The cluster verifies the token later. */
export function userOf(token: Token): string | undefined {
  try {
    const jwt = typeof token === 'string' ? token : token!.accessToken
    return JSON.parse(atob(jwt.split('.')[1]!.replaceAll('-', '+').replaceAll('_', '/'))).sub
  } catch {
    return undefined
  }
}

/**
 * Asks the token callback for a token, only to learn who the user is.
 *
 * The real installation id is in the user's store, and the user is not known yet, so this request
 * passes a placeholder. The callback may put that id into a JWT, so a JWT is discarded afterwards.
 * If the result is a session, it is returned as `spare`, and the caller must either use it or end
 * it.
 */
export async function identify(
  provider: TokenProvider,
): Promise<{ userId: string; spare: SessionTokens | null }> {
  let timer: ReturnType<typeof setTimeout> | undefined
  let token: Token
  try {
    token = await Promise.race([
      requestToken(provider, { reason: 'start', installationId: '0'.repeat(32) }),
      new Promise<never>((_, reject) => {
        timer = setTimeout(reject, TOKEN_TIMEOUT_MS, new Error('it did not answer in time'))
      }),
    ])
  } catch (cause) {
    const detail = `The token callback failed: ${cause instanceof Error ? cause.message : cause}`
    throw localError({ code: 'token_unavailable', detail, retryable: true }, cause)
  } finally {
    clearTimeout(timer)
  }
  if (token === null) throw signedOut()
  const userId = userOf(token)
  if (!userId)
    throw invalid(
      'token',
      'must return a session, a JWT with "sub", or null. If your access tokens are opaque, return the ID token',
    )
  return { userId, spare: typeof token === 'string' ? null : token }
}

/**
 * Ends a session that was never used. A failure is ignored, because the session then expires by
 * itself.
 */
export function endSession(url: string, { accessToken }: SessionTokens): void {
  fetch(new URL('/v1/sessions/current' satisfies keyof paths, url), {
    method: 'DELETE',
    headers: { authorization: `Bearer ${accessToken}` },
  }).catch(() => {})
}

/**
 * Returns an error that explains why a client did not start. The explanation has to be supplied
 * here, because a browser does not tell a script why it could not send a request.
 */
export function explain(error: unknown, url: string): SynodError {
  if (!(error instanceof SynodError))
    return localError({ code: 'storage_unavailable', detail: t('app.noStorage') }, error)
  if (error.code === 'unauthenticated') {
    const detail = `The cluster refused the token. ${error.message}`
    return localError({ ...error.problem, detail }, error)
  }
  if (error.code !== 'unavailable' || error.status !== undefined) return error
  const detail =
    `${url} cannot be reached from ${location.origin}. Check that a node runs there, that the browser trusts its ` +
    "certificate, that this page's connect-src allows it, and that no proxy removes its CORS headers."
  return localError({ ...error.problem, detail }, error)
}
