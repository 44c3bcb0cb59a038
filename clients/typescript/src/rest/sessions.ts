// Signs in and out, and renews the session's access token, one tab at a time.

import {
  CLOSED,
  invalid,
  invalidResponse,
  isAuthProblem,
  localProblem,
  sessionMismatch,
  SIGNED_OUT,
  SynodError,
} from '../errors.js'
import { readJson } from '../http.js'
import { deriveDeviceId } from '../ids.js'
import type { AccountStore } from '../store/account.js'
import type { Session } from '../tables.js'
import type { SessionTokens, TokenProvider, TokenRequest } from '../types.js'
import { route, type RouteRequest, type Transport } from './transport.js'

export interface SessionOptions {
  /**
   * The application's token callback, which provides sessions. Not set if the user signs in with a
   * password.
   */
  provider?: { userId: string; token: TokenProvider } | undefined
  /** Runs `body` while no other tab renews the token. */
  exclusively<T>(body: () => Promise<T>): Promise<T>
  /** Called when the session has ended, or has been replaced by a session of another device. */
  onSessionChanged(): void
}

/**
 * A token is refreshed this long before it expires, but not before the last quarter of its life.
 */
const REFRESH_MARGIN_MS = 90_000
/**
 * The timeout for the application's token callback. All tabs wait for that callback, so it must not
 * be allowed to hang.
 */
const TOKEN_TIMEOUT_MS = 30_000

export class Sessions {
  #rejectedToken = ''

  constructor(
    private readonly transport: Transport,
    private readonly store: AccountStore,
    private readonly options: SessionOptions,
  ) {}

  /**
   * Asks the token callback for a session, unless a session of the callback's user is already
   * stored.
   */
  async start(): Promise<void> {
    const { provider } = this.options
    const isStored = async () => {
      const session = await this.store.session()
      return session !== undefined && [session.user, session.subject].includes(provider?.userId)
    }
    if (!provider || (await isStored())) return
    await this.options.exclusively(async () => {
      if (await isStored()) return
      const session = await this.#requestToken('start', this.transport.baseUrl).catch(
        (error: unknown) => {
          // If the token's session has ended, the callback may have returned a cached token from
          // before a sign-out. Ask the callback once more.
          if (!(error instanceof SynodError) || error.code !== 'session_ended') throw error
          return this.#requestToken('rejected', this.transport.baseUrl)
        },
      )
      if (!session) throw new SynodError(SIGNED_OUT)
      await this.store.signIn(session)
      this.options.onSessionChanged()
    })
  }

  async register(userId: string, password: string): Promise<void> {
    const body = { userId, password }
    await readJson(await this.transport.send(route('post', '/v1/users', { body })))
  }

  signIn(userId: string, password: string, deviceName: string): Promise<Session> {
    if (this.options.provider)
      throw invalid('token', 'is set, so this client does not sign in with a password')
    const body = { userId, password, deviceName }
    return this.#requestSession(route('post', '/v1/sessions', { body }), { user: userId })
  }

  /**
   * Ends the session and erases the store. If the device is offline, the session stays valid in the
   * cluster until it is signed out remotely.
   */
  async signOut(): Promise<void> {
    await this.current().catch(() => {})
    // Signing out closes the other tabs' connections. Hold the token renewal lock, so that those
    // tabs do not react by asking for a new session.
    await this.options.exclusively(async () => {
      const session = await this.store.session()
      if (session)
        await this.transport
          .send(authorized(route('delete', '/v1/sessions/current'), session))
          .catch(() => {})
      await this.store.clear()
    })
  }

  /** Marks an access token as rejected, which forces a renewal. */
  invalidateToken(token: string): void {
    this.#rejectedToken = token
  }

  /** Returns the session, renewing its access token if needed; undefined if signed out. */
  async current(at = this.transport.baseUrl): Promise<Session | undefined> {
    const session = await this.store.session()
    if (!session || this.#isFresh(session)) return session
    // Renew in only one tab at a time. If one tab presented an old refresh token after another tab
    // had already used the newer one, the cluster would end the session.
    return this.options.exclusively(async () => {
      const old = await this.store.session()
      if (!old || this.#isFresh(old)) return old
      const renewed = await this.#renew(old, at).catch((error: unknown) => {
        // Make the error retryable, so that work that waits for the token, such as an upload, does
        // not fail permanently.
        throw error instanceof SynodError && error.code !== 'closed'
          ? new SynodError({ ...error.problem, retryable: true }, { cause: error.cause })
          : error
      })
      this.#rejectedToken = ''
      if (!renewed) await this.store.clearSession()
      else if (renewed.device === old.device) await this.store.saveSession(renewed)
      else await this.store.signIn(renewed)
      if (renewed?.device !== old.device) this.options.onSessionChanged()
      return renewed
    })
  }

  /** Like `current`, but throws if signed out. */
  async require(): Promise<Session> {
    const session = await this.current()
    if (!session) throw new SynodError(SIGNED_OUT)
    return session
  }

  #isFresh(session: Session): boolean {
    return session.access !== this.#rejectedToken && session.renewAt > Date.now()
  }

  /**
   * Renews the session. The refresh token is tried first, because it keeps the same device and
   * therefore the encryption keys.
   */
  async #renew(old: Session, at: string): Promise<Session | undefined> {
    if (!old.refresh) {
      const reason = old.access === this.#rejectedToken ? 'rejected' : 'expiring'
      const renewed = await this.#requestToken(reason, at)
      if (renewed && !mayReplace(old, renewed)) throw sessionMismatch()
      return renewed
    }
    try {
      const body = { refreshToken: old.refresh }
      return await this.#requestSession(
        route('post', '/v1/sessions/refresh', { body, baseUrl: at }),
        old,
      )
    } catch (error) {
      // Treat the session as ended only if the cluster itself has rejected it. A 403, 408 or 429
      // from a proxy counts as a lost response.
      if (
        !(error instanceof SynodError) ||
        (error.code !== 'stale_refresh' && !isAuthProblem(error.problem))
      )
        throw error
      return this.#requestToken('rejected', at)
    }
  }

  /**
   * Signs in or refreshes a session, and checks that the answer is for the `expected` user and
   * device.
   *
   * Accepting a session of a different user would erase the store, and accepting one of a different
   * device would erase the encryption keys.
   */
  async #requestSession(
    request: RouteRequest<SessionTokens>,
    expected: { user: string; device?: string },
  ): Promise<Session> {
    const response = await this.transport.send(request)
    const { userId, deviceId, accessToken, refreshToken, expiresAt } = await readJson(response)
    if (userId !== expected.user || deviceId !== (expected.device ?? deviceId))
      throw sessionMismatch()
    checkDeviceId(deviceId)
    return {
      user: userId,
      device: deviceId,
      access: accessToken,
      refresh: refreshToken,
      renewAt: renewalTime(Date.parse(expiresAt), response),
    }
  }

  /**
   * Calls the application's token callback, and returns the session for the token that it provides.
   * Returns undefined if there is no callback, or if the callback returns null.
   */
  async #requestToken(reason: TokenRequest['reason'], at: string): Promise<Session | undefined> {
    const { provider } = this.options
    if (!provider) return undefined
    const installationId = await this.store.installationId()
    const result = await this.#callProvider(provider.token, { reason, installationId })
    if (result === null) return undefined
    const [access, refresh = ''] =
      typeof result === 'string' ? [result] : [result?.accessToken, result?.refreshToken]
    const claims = readClaims(access)
    if (!claims)
      throw invalid(
        'token',
        'must return a session, a JWT or null. If your access tokens are opaque, return the ID token',
      )
    const isClaimed = (user: unknown) => Object.values(claims).includes(user)
    const ofAnotherUser = (user: unknown) =>
      invalid('token', `returned a token of ${user}, but userId is ${provider.userId}`)
    if (!isClaimed(provider.userId)) throw ofAnotherUser(claims.sub)
    // This request checks the token. Its response tells which user and device the token is for, and
    // what the node's time is.
    const credentials = { access, ...(!refresh && { installation: installationId }) }
    const request = route('get', '/v1/sessions', { baseUrl: at })
    const response = await this.transport.send(authorized(request, credentials))
    const { user, device } = await readJson(response, ({ userId, sessions }) => ({
      user: userId,
      device: sessions.find(({ current }) => current)?.deviceId,
    }))
    if (typeof user !== 'string' || !isClaimed(user)) throw sessionMismatch()
    if (user !== provider.userId && claims.sub !== provider.userId) throw ofAnotherUser(user)
    if (!device) throw new SynodError({ ...SIGNED_OUT, retryable: true })
    checkDeviceId(device)
    // If the callback returned a session that the backend minted, that session includes its device
    // id. The node's answer must name the same device.
    if (typeof result !== 'string' && device !== (result.deviceId ?? device))
      throw sessionMismatch()
    return {
      user,
      device,
      access,
      refresh,
      renewAt: renewalTime((claims.exp ?? Infinity) * 1_000, response),
      // Keep sending the installation id only if the cluster has derived the device id from it. It
      // does not if the token names its device.
      ...(device === deriveDeviceId(user, installationId) && { installation: installationId }),
      ...(user !== provider.userId && { subject: provider.userId }),
    }
  }

  async #callProvider(
    token: TokenProvider,
    request: TokenRequest,
  ): Promise<Awaited<ReturnType<TokenProvider>>> {
    const signal = this.transport.closed
    if (signal.aborted) throw new SynodError(CLOSED)
    let giveUp = () => {}
    const timeout = new Promise<never>((_, reject) => {
      giveUp = () => reject(new Error('it did not answer in time'))
    })
    const timer = setTimeout(giveUp, TOKEN_TIMEOUT_MS)
    signal.addEventListener('abort', giveUp)
    try {
      return await Promise.race([token(request), timeout])
    } catch (cause) {
      const detail = `The token callback failed: ${cause instanceof Error ? cause.message : String(cause)}`
      throw new SynodError(
        localProblem(
          cause instanceof SynodError && cause.code === 'suspended'
            ? cause.code
            : 'token_unavailable',
          detail,
          { retryable: true },
        ),
        { cause },
      )
    } finally {
      clearTimeout(timer)
      signal.removeEventListener('abort', giveUp)
    }
  }
}

/** Adds the headers that say who makes a request. */
export function authorized<Body>(
  request: RouteRequest<Body>,
  { access, installation }: Pick<Session, 'access' | 'installation'>,
): RouteRequest<Body> {
  const headers = {
    ...request.headers,
    authorization: `Bearer ${access}`,
    ...(installation && { 'synod-device': installation }),
  }
  return { ...request, headers }
}

/**
 * Returns the local time at which to renew a token. The token's remaining lifetime is computed from
 * the clock of the node that sent `response`, because the local clock may be wrong.
 */
function renewalTime(expiresAt: number, response: Response): number {
  const left = expiresAt - (Date.parse(response.headers.get('date') ?? '') || Date.now())
  const lifetime = left > 0 ? left : REFRESH_MARGIN_MS
  return Date.now() + lifetime - Math.min(REFRESH_MARGIN_MS, lifetime / 4)
}

interface Claims {
  sub?: string
  exp?: number
  iss?: string
  device?: string
}

/**
 * Whether `renewed` may replace `old`, which is a session that came from an external issuer's JWT.
 *
 * A change of user would erase the store, and a change of device would erase the encryption keys,
 * so a node must not be able to cause either. The user may never change. The device may change in
 * only two cases: the token's claims have changed, or the new device is the one derived from this
 * installation's id (docs/reference/authentication.md, Devices).
 */
function mayReplace(old: Session, renewed: Session): boolean {
  if (renewed.user !== old.user) return false
  if (renewed.device === old.device || renewed.installation) return true
  const before = readClaims(old.access)
  const now = readClaims(renewed.access)
  return before?.iss !== now?.iss || before?.device !== now?.device
}

/** Reads the claims of a JWT without verifying it; undefined for anything else. */
function readClaims(token: string): Claims | undefined {
  try {
    return JSON.parse(
      atob(token.split('.')[1]!.replaceAll('-', '+').replaceAll('_', '/')),
    ) as object
  } catch {
    return undefined
  }
}

/**
 * Throws if a device id is malformed. A session with such an id must not be stored, because the
 * encryption module could not start with it.
 */
function checkDeviceId(id: unknown): void {
  if (typeof id !== 'string' || !/^[0-9a-f]{16}$/.test(id))
    throw invalidResponse(new RangeError('a device id must have 8 bytes'))
}
