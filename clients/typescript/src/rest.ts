// Client for the cluster's REST API (docs/openapi.json). It renews tokens, one tab at a time.

import {
  boundCount,
  boundId,
  boundMessage,
  boundName,
  boundRanges,
  boundTime,
  checkConversationId,
} from './bounds.js'
import type { Capability } from './capabilities.js'
import type { WebTransportInfo } from './connection.js'
import {
  CLOSED,
  invalid,
  isAuthProblem,
  invalidResponse,
  localProblem,
  notInChannel,
  sessionMismatch,
  SIGNED_OUT,
  SynodError,
} from './errors.js'
import {
  fetchResponse,
  pathSegment,
  readError,
  readJson,
  REQUEST_TIMEOUT_MS,
  unreachable,
  type FetchOptions,
} from './http.js'
import { checkDerivedId, deriveDeviceId, type ConversationId, type Peer } from './ids.js'
import { toJson } from './json.js'
import { BackupApi } from './backup/api.js'
import { identityEntryId } from './backup/queue.js'
import type { ByteSource } from './keys/file.js'
import type { DeviceListing, KeyResponse, KeyRequest, PublishedPackage } from './keys/requests.js'
import type { LinkPreview } from './link-preview.js'
import { filterQuery } from './list/keys.js'
import { LIST_PAGE_SIZE } from './list/state.js'
import { sanitizeMentions } from './mentions.js'
import type { Network } from './network.js'
import type { ProfileRow } from './profiles/store.js'
import {
  newConversation,
  PINS_MAX,
  toAttachments,
  withOwnPeer,
  type Conversation,
  type CustomData,
  type Message,
  type NotificationLevel,
  type SeqRange,
} from './records.js'
import type { Session, Store } from './store.js'
import type {
  ConversationFilter,
  Device,
  Group,
  SessionTokens,
  ThreadPage,
  ThreadPageOptions,
  TokenProvider,
  TokenRequest,
  UnreadTotal,
  User,
} from './types.js'

export interface RestOptions {
  network: Pick<Network, 'fetch'>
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
/** Upload chunk size. If a chunk times out, the node keeps the bytes it received. */
const CHUNK_BYTES = 1 << 20
const CHUNK_TIMEOUT_MS = 60_000
/**
 * The slowest transfer rate to allow for, 32 kbit/s. A transfer that cannot be resumed gets enough
 * time to finish at this rate.
 */
const BYTES_PER_MS_MIN = 4
/**
 * The slowest replication rate to allow for, 2 MB/s. The request that completes an upload needs
 * extra time, because the node copies the whole file to other nodes before it answers.
 */
const REPLICATED_BYTES_PER_MS_MIN = 2_000
/**
 * How many times the client tries to ask for the offset of an interrupted upload. Only one node has
 * the bytes of a partial upload, so the attempts go on long enough for that node to restart.
 */
const OFFSET_ATTEMPTS_MAX = 5
const OFFSET_RETRY_DELAY_MS = 3_000
/** How long the cluster's upload size limit is cached before it is fetched again. */
const UPLOAD_LIMIT_TTL_MS = 10_000
const TUS_HEADERS = { 'tus-resumable': '1.0.0' }
const LIST_PAGE_MAX = 100
/**
 * The most profiles that come with one list entry. An entry has the profiles of the other members,
 * of the last message's sender, and of the users whom that message mentions.
 */
const ENTRY_PROFILES_MAX = 8
const OTHER_MEMBERS_MAX = 3
const TAGS_MAX = 16
/**
 * The most capabilities that are read from a response. This leaves room for capabilities that later
 * versions may add.
 */
const CAPABILITIES_MAX = 64
/** The cluster's limit on the number of unavailable conversation ids in one page. */
const LIST_IDS_MAX = 10_000
const HISTORY_PAGE_MAX = 100
/**
 * The size limit of a response. A node puts at most 512 KiB of content into a page, but JSON
 * escaping can make that six times as long.
 */
const RESPONSE_BYTES_MAX = 16 << 20

/** Problem codes that mean that a conversation has no keys. */
const NOT_ENCRYPTED_CODES = new Set(['not_encrypted', 'no_such_conversation', 'not_found'])
/** Problem codes that mean that the user is not, or no longer, a member of a conversation. */
const NOT_LISTED_CODES = new Set(['no_such_conversation', 'not_a_member'])

/** Asks for a page of the list, or with `since` for its changes. */
export interface ListQuery {
  filter?: ConversationFilter
  onlyEncrypted?: boolean
  /** Words of the conversation's name. */
  name?: string
  after?: string
  since?: string
  limit?: number
}

export interface ListResponse {
  entries: Conversation[]
  profiles: ProfileRow[]
  removed: ConversationId[]
  /** The conversations that may be missing because their shard is unavailable. */
  unavailable: ConversationId[]
  /** Whether any entries may be missing, including entries that `unavailable` does not list. */
  isIncomplete: boolean
  /**
   * The position of the next page, or null on the last page. Even an empty page can be followed by
   * another.
   */
  next: string | null
  token: string
}

/** The headers that say who makes a request; none for a request that needs no session. */
type AuthHeaders = Record<string, string>

/** `baseUrl` defaults to the client's. */
type RequestOptions = RequestInit & Pick<FetchOptions, 'timeoutMs'> & { baseUrl?: string }

/** Upload callbacks. `resumeFrom` is the path that an earlier attempt passed to `onCreated`. */
export interface UploadOptions {
  resumeFrom: string | undefined
  /** Receives the path at which the upload can be resumed. */
  onCreated(at: string): Promise<void>
  /** Receives the fraction uploaded, from 0 to 1. */
  onProgress(part: number): void
  signal?: AbortSignal
}

export class RestClient {
  #rejectedToken = ''
  #uploadLimit: { bytes: number; at: number } | undefined
  /** Where requests go: the connected node's origin, while there is one. */
  baseUrl: string

  readonly #closed = new AbortController()

  constructor(
    readonly origin: string,
    private readonly store: Store,
    private readonly options: RestOptions,
  ) {
    this.baseUrl = origin
  }

  close(): void {
    this.#closed.abort()
  }

  /**
   * Asks the token callback for a session, unless a session of the callback's user is already
   * stored.
   */
  async start(): Promise<void> {
    const { provider } = this.options
    const isStored = async () => {
      const session = await this.store.account.session()
      return session !== undefined && [session.user, session.subject].includes(provider?.userId)
    }
    if (!provider || (await isStored())) return
    await this.options.exclusively(async () => {
      if (await isStored()) return
      const session = await this.#requestToken('start', this.baseUrl).catch((error: unknown) => {
        // If the token's session has ended, the callback may have returned a cached token from
        // before a sign-out. Ask the callback once more.
        if (!(error instanceof SynodError) || error.code !== 'session_ended') throw error
        return this.#requestToken('rejected', this.baseUrl)
      })
      if (!session) throw new SynodError(SIGNED_OUT)
      await this.store.account.signIn(session)
      this.options.onSessionChanged()
    })
  }

  register(userId: string, password: string): Promise<unknown> {
    return this.#send('POST', '/v1/users', {}, { userId, password })
  }

  signIn(userId: string, password: string, deviceName: string): Promise<Session> {
    if (this.options.provider)
      throw invalid('token', 'is set, so this client does not sign in with a password')
    return this.#requestSession('/v1/sessions', { userId, password, deviceName }, { user: userId })
  }

  /**
   * Ends the session and erases the store. If the device is offline, the session stays valid in the
   * cluster until it is signed out remotely.
   */
  async signOut(): Promise<void> {
    await this.session().catch(() => {})
    // Signing out closes the other tabs' connections. Hold the token renewal lock, so that those
    // tabs do not react by asking for a new session.
    await this.options.exclusively(async () => {
      const session = await this.store.account.session()
      if (session)
        await this.#send('DELETE', '/v1/sessions/current', authHeaders(session)).catch(() => {})
      await this.store.account.clear()
    })
  }

  /** Marks an access token as rejected, which forces a renewal. */
  invalidateToken(token: string): void {
    this.#rejectedToken = token
  }

  /** Returns the session, renewing its access token if needed; undefined if signed out. */
  async session(at = this.baseUrl): Promise<Session | undefined> {
    const session = await this.store.account.session()
    if (!session || this.#isFresh(session)) return session
    // Renew in only one tab at a time. If one tab presented an old refresh token after another tab
    // had already used the newer one, the cluster would end the session.
    return this.options.exclusively(async () => {
      const old = await this.store.account.session()
      if (!old || this.#isFresh(old)) return old
      const renewed = await this.#renew(old, at).catch((error: unknown) => {
        // Make the error retryable, so that work that waits for the token, such as an upload, does
        // not fail permanently.
        throw error instanceof SynodError && error.code !== 'closed'
          ? new SynodError({ ...error.problem, retryable: true }, { cause: error.cause })
          : error
      })
      this.#rejectedToken = ''
      if (!renewed) await this.store.account.clearSession()
      else if (renewed.device === old.device) await this.store.account.saveSession(renewed)
      else await this.store.account.signIn(renewed)
      if (renewed?.device !== old.device) this.options.onSessionChanged()
      return renewed
    })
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
      return await this.#requestSession(
        '/v1/sessions/refresh',
        { refreshToken: old.refresh },
        old,
        at,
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
    path: string,
    body: object,
    expected: { user: string; device?: string },
    at = this.baseUrl,
  ): Promise<Session> {
    const response = await this.#sendJson('POST', path, {}, body, at)
    const { userId, deviceId, accessToken, refreshToken, expiresAt } =
      await readJson<SessionTokens>(response)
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
    const installationId = await this.store.account.installationId()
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
    const auth = authHeaders({ access, ...(!refresh && { installation: installationId }) })
    const response = await this.#sendJson('GET', '/v1/sessions', auth, undefined, at)
    // A node of version 0.2 does not return the user, because it always uses the `sub` claim as the
    // user id.
    const { user = claims.sub, device } = await readJson(
      response,
      ({ userId, sessions }: { userId?: string; sessions: Device[] }) => ({
        user: userId,
        device: sessions.find(({ current }) => current)?.deviceId,
      }),
    )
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
      // Keep sending the installation id only if the cluster has derived the device id from it. A
      // cluster that is being upgraded ignores the installation id. If the client kept sending it
      // anyway, the cluster would start using it after the upgrade, and the device id would change
      // in the middle of a session.
      ...(device === deriveDeviceId(user, installationId) && { installation: installationId }),
      ...(user !== provider.userId && { subject: provider.userId }),
    }
  }

  async #callProvider(
    token: TokenProvider,
    request: TokenRequest,
  ): Promise<Awaited<ReturnType<TokenProvider>>> {
    const { signal } = this.#closed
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

  conversations(
    { filter = {}, onlyEncrypted, name, after, since, limit = LIST_PAGE_SIZE }: ListQuery,
    me: string,
  ): Promise<ListResponse> {
    const query = new URLSearchParams(filterQuery(filter))
    query.set('limit', String(limit))
    if (after) query.set('after', after)
    if (since) query.set('since', since)
    if (name) query.set('q', name)
    if (onlyEncrypted) query.set('encrypted', 'true')
    const requestedAt = Date.now()
    return this.#get(`/v1/conversations?${query}`, (page: ListPage) =>
      toListResponse(page, me, requestedAt),
    )
  }

  /** Returns one entry of the list; undefined if the user has no such conversation. */
  async conversation(id: ConversationId, me: string): Promise<ListResponse | undefined> {
    const requestedAt = Date.now()
    try {
      return await this.#get(
        `/v1/conversations/${pathSegment('id', id)}`,
        (entry: JsonConversation) => {
          if (entry.conversationId !== id) throw new RangeError('it is another conversation')
          return toListResponse({ conversations: [entry] }, me, requestedAt)
        },
      )
    } catch (error) {
      if (error instanceof SynodError && NOT_LISTED_CODES.has(error.code)) return undefined
      throw error
    }
  }

  unread(): Promise<UnreadTotal> {
    return this.#get('/v1/unread', ({ messages, conversations, capped }: Partial<UnreadTotal>) => ({
      messages: boundCount(messages),
      conversations: boundCount(conversations),
      capped: capped === true,
    }))
  }

  /**
   * Returns the profiles of up to 100 users. Users who do not exist are left out. If `unavailable`
   * is true, other users may be missing too.
   */
  users(ids: string[]): Promise<{ users: User[]; unavailable: boolean }> {
    return this.#get(
      `/v1/users?${new URLSearchParams(ids.map((id) => ['id', id]))}`,
      ({ users, unavailable }: { users: User[]; unavailable?: boolean }) => ({
        users: users.filter(({ userId }) => ids.includes(userId)),
        unavailable: unavailable === true,
      }),
    )
  }

  /**
   * Searches messages in the cluster.
   *
   * In the result, `next` is the value to pass as `before` for the next page, and `unavailable`
   * lists the conversations that were not searched. If `isIndexing` is true, older messages were
   * not searched.
   */
  async search(
    query: string,
    me: string,
    before = '',
    conversation?: ConversationId,
  ): Promise<{
    messages: Message[]
    next: string | null
    unavailable: string[]
    isIndexing: boolean
  }> {
    const scope = conversation
      ? `/v1/conversations/${pathSegment('conversation', conversation)}`
      : '/v1'
    const path = `${scope}/search?limit=50&q=${encodeURIComponent(query)}${before && `&before=${encodeURIComponent(before)}`}`
    return this.#get(path, (page: SearchPage) => ({
      messages: toMessages(page, me, conversation),
      next: typeof page.next_before === 'string' ? page.next_before : null,
      unavailable: page.unavailable?.map(boundId) ?? [],
      isIndexing: page.incomplete,
    }))
  }

  /** Returns a page of messages before or around an existing one. Encrypted messages have no content. */
  async history(
    id: string,
    anchor: { before: number } | { around: number },
    me: string,
  ): Promise<Message[]> {
    const query =
      'before' in anchor ? `before_id=${id}-${anchor.before}` : `around_id=${id}-${anchor.around}`
    return this.#get(
      `/v1/conversations/${id}/messages?limit=${HISTORY_PAGE_MAX}&${query}`,
      (page: MessagePage) => toMessages(page, me, id),
    )
  }

  /**
   * Returns a page of a thread. A thread starts with its root message. The result's `next` is the
   * value to pass as `after` for the next page.
   */
  async thread(
    id: string,
    root: number,
    { after, limit = HISTORY_PAGE_MAX }: ThreadPageOptions,
    me: string,
  ): Promise<ThreadPage> {
    const path = `/v1/messages/${pathSegment('message', `${id}-${root}`)}/replies?limit=${limit}${after ? `&after_id=${id}-${after}` : ''}`
    return this.#get(path, (page: MessagePage & { next_after_id?: string | null }) => {
      return {
        messages: toMessages(page, me, id),
        next: boundCount(Number(page.next_after_id?.split('-')[1])) || null,
      }
    })
  }

  async createGroup(body: object): Promise<Group> {
    const response = await this.#withAuth((auth) =>
      this.#sendJson('POST', '/v1/groups', auth, body),
    )
    return readJson(response, (created: Group) => {
      checkDerivedId(created.conversationId, '', { kind: 'group', name: boundId(created.groupId) })
      return created
    })
  }

  group(name: string): Promise<Group> {
    return this.call('GET', groupPath(name))
  }

  async devices(): Promise<Device[]> {
    return (await this.call<{ sessions: Device[] }>('GET', '/v1/sessions')).sessions
  }

  blockedUsers(): Promise<string[]> {
    return this.#get('/v1/blocks', ({ blocks }: { blocks: { userId: string }[] }) =>
      blocks.map(({ userId }) => boundId(userId)),
    )
  }

  sendPartial({ kind, name }: Peer, messageId: string, messageText: string): Promise<unknown> {
    return this.call('POST', '/v1/messages/partial', {
      [kind === 'group' ? 'groupId' : 'receiverId']: name,
      messageId,
      messageText,
    })
  }

  withdrawPartial({ kind, name }: Peer, messageId: string): Promise<unknown> {
    const query = { [kind === 'group' ? 'groupId' : 'receiverId']: name, messageId }
    return this.call('DELETE', `/v1/messages/partial?${new URLSearchParams(query)}`)
  }

  /** Executes a key request. Failures are returned as responses, not thrown. */
  async executeKeyRequest(request: KeyRequest, me: string): Promise<KeyResponse> {
    try {
      if (request.kind === 'groupInfo') return await this.#fetchGroupInfo(request.id)
      if (request.kind === 'roster') return await this.#fetchRoster(request, me)
      if (request.kind === 'devices')
        return await this.listDevices(request.user, request.needsIdentity)
      const body = request.package.slice()
      await this.#withAuth((auth) =>
        this.#fetch('/v1/sessions/current/key-package', {
          method: 'PUT',
          headers: auth,
          body,
        }),
      )
      return { kind: 'published' }
    } catch (error) {
      const isPermanent =
        error instanceof SynodError &&
        !error.problem.retryable &&
        error.problem.code !== 'unauthenticated'
      return { kind: isPermanent ? 'refused' : 'unavailable' }
    }
  }

  /**
   * Throws if this user may not enable encryption, or if no other member could decrypt. Without
   * this check, messages would wait in the outbox forever in those cases.
   */
  async checkCanEncrypt(id: string, peer: Peer, me: string): Promise<void> {
    const group = peer.kind === 'group' ? await this.group(peer.name) : undefined
    if (group?.kind === 'channel') throw notInChannel('end-to-end encryption')
    const members = group?.members ?? [{ userId: peer.name, role: 'member' }]
    // A node of version 0.2 sends no capabilities.
    if (group && !(group.capabilities?.includes('encrypt') ?? group.role !== 'member'))
      throw new SynodError(
        localProblem('not_allowed', 'You may not turn on encryption in this group.'),
      )
    const response = await this.#fetchRoster(
      {
        kind: 'roster',
        id,
        peer,
        of: members.map((item) => item.userId).filter((user) => user !== me),
      },
      me,
    )
    if (response.kind === 'roster' && response.packages.length === 0)
      throw new SynodError(
        localProblem('no_reader', 'No other member has a device that supports encryption.'),
      )
  }

  async #fetchGroupInfo(id: string): Promise<KeyResponse> {
    try {
      const { epoch, groupInfo, handshakeHidden } = await this.call<{
        epoch: number
        groupInfo: string
        handshakeHidden?: boolean
      }>('GET', `/v1/conversations/${id}/encryption`)
      const isHandshakeHidden = handshakeHidden === true
      return { kind: 'encrypted', epoch, groupInfo: decodeBase64(groupInfo), isHandshakeHidden }
    } catch (error) {
      // These codes mean that the conversation is not encrypted, that it has not been created yet,
      // or that the cluster does not support encryption.
      if (error instanceof SynodError && NOT_ENCRYPTED_CODES.has(error.problem.code))
        return { kind: 'notEncrypted' }
      throw error
    }
  }

  async #fetchRoster(
    { peer, of }: Extract<KeyRequest, { kind: 'roster' }>,
    me: string,
  ): Promise<KeyResponse> {
    if (!peer) return { kind: 'refused' }
    const members =
      peer.kind === 'direct'
        ? [...new Set([me, peer.name])]
        : (await this.group(peer.name)).members.map((item) => item.userId)
    const packages = await Promise.all(
      members.filter((user) => !of || of.includes(user)).map((user) => this.keyPackages(user)),
    )
    return { kind: 'roster', members, packages: packages.flat() }
  }

  async keyPackages(user: string): Promise<PublishedPackage[]> {
    const path = `/v1/users/${encodeURIComponent(user)}/key-packages`
    const { keyPackages } = await this.call<{
      keyPackages: { deviceId: string; keyPackage: string }[]
    }>('GET', path)
    return keyPackages.map((item) => ({
      user,
      device: String(item.deviceId),
      bytes: decodeBase64(item.keyPackage),
    }))
  }

  /**
   * Returns a user's key packages. If `needsIdentity` is set and the key backup has no identity for
   * the user, the result's `noBackupAt` is set to the current time.
   */
  async listDevices(user: string, needsIdentity: boolean): Promise<DeviceListing> {
    const packages = await this.keyPackages(user)
    // Check whether the key backup has an identity for the user. If it does, that identity should
    // be restored with the recovery key. Creating a new one would force the user's contacts to
    // verify the user again.
    const isMissing = needsIdentity && !(await new BackupApi(this).has(identityEntryId(user)))
    return { kind: 'devices', user, packages, noBackupAt: isMissing ? Date.now() : undefined }
  }

  /** Returns a node's WebTransport info; undefined if it offers none. */
  async webTransport(at: string): Promise<WebTransportInfo | undefined> {
    try {
      return await readJson<WebTransportInfo>(
        await this.#fetch('/v1/web-transport', { baseUrl: at }),
      )
    } catch {
      return undefined
    }
  }

  /** Returns the body of a small resource. */
  async download(path: string): Promise<Blob> {
    return (await this.#withAuth((auth) => this.#fetch(path, { headers: auth }))).blob()
  }

  /**
   * Returns an asset's bytes from offset `from` up to `to` or the end of the asset. Also returns
   * the asset's total size.
   */
  async downloadRange(
    asset: string,
    from: number,
    to: number,
    signal?: AbortSignal,
  ): Promise<{ bytes: Blob; size: number }> {
    const response = await this.#withAuth((auth) => {
      const headers = { ...auth, range: `bytes=${from}-${to - 1}` }
      return this.#fetch(`/v1.0/asset/${asset}`, {
        headers,
        signal,
        cache: 'no-store',
        timeoutMs: CHUNK_TIMEOUT_MS,
      })
    }).catch((error: unknown) => {
      // If even a range that starts at 0 cannot be satisfied, the file is empty.
      if (from === 0 && error instanceof SynodError && error.code === 'range_not_satisfiable')
        return new Response()
      throw error
    })
    const bytes = await response.blob()
    if (response.status !== 206) return { bytes: bytes.slice(from, to), size: bytes.size }
    const size = Number(response.headers.get('content-range')?.split('/')[1])
    if (bytes.size !== Math.min(to, size) - from)
      throw unreachable(new Error('the response does not have the requested range'))
    return { bytes, size }
  }

  /**
   * Returns the cluster's size limit for an asset, in bytes. While the cluster is unreachable,
   * returns the last known limit.
   */
  async uploadLimit(): Promise<number | undefined> {
    if (Date.now() - (this.#uploadLimit?.at ?? 0) > UPLOAD_LIMIT_TTL_MS) {
      const response = await this.#fetch('/v1/uploads', { method: 'OPTIONS' }).catch(
        () => undefined,
      )
      const bytes = Number(response?.headers.get('tus-max-size'))
      if (bytes > 0) this.#uploadLimit = { bytes, at: Date.now() }
    }
    return this.#uploadLimit?.bytes
  }

  /** Uploads a file in chunks (tus 1.0), resuming an earlier attempt. Returns the asset's URI. */
  async upload(
    blob: ByteSource,
    { name, type }: { name: string; type: string },
    options: UploadOptions,
  ): Promise<string> {
    const { resumeFrom, onCreated, onProgress, signal } = options
    let at = resumeFrom ?? ''
    let received = resumeFrom ? await this.#uploadOffset(resumeFrom, blob.size, signal) : undefined
    if (received === undefined) {
      const filename = btoa(String.fromCharCode(...new TextEncoder().encode(name)))
      const extraHeaders = {
        'upload-length': String(blob.size),
        'upload-metadata': `filetype ${btoa(type || 'application/octet-stream')},filename ${filename}`,
      }
      const response = await this.#uploadChunk('POST', '/v1/uploads', blob, 0, extraHeaders, signal)
      at = new URL(response.headers.get('location') ?? '', this.baseUrl).pathname
      await onCreated(at)
      received = CHUNK_BYTES
    }
    while (received < blob.size) {
      onProgress(received / blob.size)
      await this.#uploadChunk(
        'PATCH',
        at,
        blob,
        received,
        { 'upload-offset': String(received) },
        signal,
      )
      received += CHUNK_BYTES
    }
    return assetUri(at)
  }

  /** Deletes a partial upload. */
  cancelUpload(upload: string): Promise<unknown> {
    return this.#withAuth((auth) =>
      this.#fetch(upload, { method: 'DELETE', headers: { ...TUS_HEADERS, ...auth } }),
    )
  }

  async #uploadChunk(
    method: string,
    path: string,
    blob: ByteSource,
    from: number,
    extraHeaders: Record<string, string>,
    signal?: AbortSignal,
  ) {
    const body = await blob.slice(from, from + CHUNK_BYTES)
    return this.#withAuth((auth) => {
      const headers = {
        ...TUS_HEADERS,
        ...extraHeaders,
        ...auth,
        'content-type': 'application/offset+octet-stream',
      }
      // Give the initial POST enough time to finish on a slow network. It cannot be resumed,
      // because the client only learns the upload's URL from its response.
      const timeoutMs =
        CHUNK_TIMEOUT_MS +
        (method === 'POST' ? Math.ceil(body.size / BYTES_PER_MS_MIN) : 0) +
        (from + body.size === blob.size ? blob.size / REPLICATED_BYTES_PER_MS_MIN : 0)
      return this.#fetch(path, { method, headers, body, timeoutMs, signal })
    })
  }

  /**
   * Returns the bytes received so far; undefined if the upload is gone or its node stays
   * unreachable.
   */
  async #uploadOffset(
    upload: string,
    size: number,
    signal?: AbortSignal,
  ): Promise<number | undefined> {
    // If the node already has all bytes, this request makes it complete the upload. So the timeout
    // includes the time for copying the file to other nodes.
    const timeoutMs = REQUEST_TIMEOUT_MS + size / REPLICATED_BYTES_PER_MS_MIN
    for (let attempt = 0; attempt < OFFSET_ATTEMPTS_MAX; attempt += 1) {
      const auth = authHeaders(await this.#requireSession())
      const response = await this.#fetchRaw(upload, {
        method: 'HEAD',
        headers: { ...TUS_HEADERS, ...auth },
        timeoutMs,
        signal,
      })
      if (response.ok) return boundCount(Number(response.headers.get('upload-offset')))
      if (response.status < 500) return undefined
      await new Promise((resolve) => setTimeout(resolve, OFFSET_RETRY_DELAY_MS))
    }
    return undefined
  }

  async #requireSession(): Promise<Session> {
    const session = await this.session()
    if (!session) throw new SynodError(SIGNED_OUT)
    return session
  }

  /** Makes an authenticated call. If the token is rejected, retries once with a new one. */
  async #withAuth<T>(call: (auth: AuthHeaders) => Promise<T>): Promise<T> {
    const session = await this.#requireSession()
    try {
      return await call(authHeaders(session))
    } catch (error) {
      if (!(error instanceof SynodError) || !isAuthProblem(error.problem)) throw error
      this.invalidateToken(session.access)
      return call(authHeaders(await this.#requireSession()))
    }
  }

  /** Makes an authenticated call with JSON bodies. */
  call<T>(method: string, path: string, body?: object): Promise<T> {
    return this.#withAuth((auth) => this.#send<T>(method, path, auth, body))
  }

  /**
   * Makes an authenticated GET request, and passes the body to `convert`. If `convert` throws, the
   * response is treated as invalid.
   */
  async #get<Body, Result>(path: string, convert: (body: Body) => Result): Promise<Result> {
    return readJson(await this.#withAuth((auth) => this.#sendJson('GET', path, auth)), convert)
  }

  /** Sends bytes in an authenticated PUT request. */
  async putBlob(path: string, body: Blob): Promise<void> {
    await this.#withAuth((auth) =>
      this.#fetch(path, {
        method: 'PUT',
        headers: auth,
        body,
        timeoutMs: CHUNK_TIMEOUT_MS,
      }),
    )
  }

  async #send<T>(method: string, path: string, auth: AuthHeaders, body?: object): Promise<T> {
    const response = await this.#sendJson(method, path, auth, body)
    return (response.status === 204 ? undefined : await readJson(response)) as T
  }

  #sendJson(
    method: string,
    path: string,
    auth: AuthHeaders,
    body?: object,
    at = this.baseUrl,
  ): Promise<Response> {
    const headers = { ...auth, ...(body && { 'content-type': 'application/json' }) }
    return this.#fetch(path, {
      baseUrl: at,
      method,
      headers,
      ...(body ? { body: toJson('body', body) } : {}),
    })
  }

  async #fetch(path: string, init: RequestOptions): Promise<Response> {
    const response = await this.#fetchRaw(path, init)
    if (!response.ok) throw await readError(response)
    return response
  }

  /** Returns the response whatever its status. */
  async #fetchRaw(
    path: string,
    { baseUrl: at = this.baseUrl, timeoutMs, ...init }: RequestOptions,
  ): Promise<Response> {
    if (this.#closed.signal.aborted) throw new SynodError(CLOSED)
    return fetchResponse(this.options.network, at + path, init, {
      timeoutMs,
      bytesMax: RESPONSE_BYTES_MAX,
    })
  }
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

function authHeaders({
  access,
  installation,
}: Pick<Session, 'access' | 'installation'>): AuthHeaders {
  return {
    authorization: `Bearer ${access}`,
    ...(installation && { 'synod-device': installation }),
  }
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

function decodeBase64(base64: string): Uint8Array {
  return Uint8Array.from(atob(base64), (letter) => letter.charCodeAt(0))
}

export function groupPath(name: string): string {
  return `/v1/groups/${pathSegment('groupId', name)}`
}

interface JsonMessage {
  conversationId: string
  sequence: number
  senderId: string
  receiverId?: string
  groupId?: string
  messageId: string
  serverTimestamp: string
  messageText: string
  attachmentURI: string[]
  replyTo?: string
  threadId?: string
  replyCount?: number
  edited?: boolean
  deleted?: boolean
  custom?: CustomData
  system?: boolean
  mentions?: string[]
  mentionAll?: boolean
  linkPreview?: LinkPreview
  attachments?: { uri: string; name: string; type: string; size: number }[]
  reactions?: { userId: string; reaction: string }[]
  delivered: boolean
  read: boolean
  sealed?: { epoch: number; handshake?: object; silent?: boolean }
}
interface JsonConversation {
  retention?: { days?: number; seconds?: number } | null
  conversationId: string
  kind: Conversation['kind']
  userId?: string
  groupId?: string
  name?: string
  memberCount?: number
  posting?: Conversation['posting']
  custom?: CustomData
  muted?: boolean
  notifications?: NotificationLevel
  markedUnread?: boolean
  clearedUpTo?: number
  hidden?: boolean
  pins?: number[]
  encrypted?: boolean
  lastSequence: number
  lastChange: number
  lastActivity: string
  lastMessage: JsonMessage | null
  unread: number
  read: number
  expiredUpTo: number
  unreadable?: SeqRange[]
  unreadCapped?: boolean
  pinned?: boolean
  archived?: boolean
  mentions?: number
  profiles?: User[]
  capabilities?: Capability[]
  managed?: boolean
  tags?: string[]
  avatar?: string
  otherMembers?: string[]
}
interface MessagePage {
  messages: { payload: JsonMessage[] }[]
}
interface ListPage {
  conversations: JsonConversation[]
  hidden?: JsonConversation[]
  removed?: string[]
  unavailable?: { conversationId: string }[]
  incomplete?: boolean
  next_after?: string | null
  token?: string
}
interface SearchPage extends MessagePage {
  next_before?: string | null
  unavailable?: string[]
  incomplete: boolean
}

/**
 * Converts a message from its JSON form. Throws if the message does not belong to a conversation of
 * the user `me`. If the request named a conversation, pass it as `expected`, and the message must
 * then belong to that conversation.
 */
function toMessage(from: JsonMessage, me: string, expected = from.conversationId): Message {
  if (from.conversationId !== expected) throw new RangeError('a message is of another conversation')
  const message = withOwnPeer(
    boundMessage({
      conversation: from.conversationId,
      seq: from.sequence,
      sender: from.senderId,
      peer: from.groupId
        ? { kind: 'group', name: from.groupId }
        : { kind: 'direct', name: from.receiverId ?? '' },
      messageId: from.messageId,
      at: Date.parse(from.serverTimestamp),
      text: from.messageText,
      uris: from.attachmentURI,
      attachments: from.attachments ? toAttachments(from.attachments) : undefined,
      custom: from.custom,
      system: from.system,
      mentions: sanitizeMentions(from.mentions),
      ...(from.mentionAll && !from.sealed && { mentionAll: true }),
      ...(from.linkPreview && !from.sealed && { linkPreview: from.linkPreview }),
      thread: Number(from.threadId?.split('-')[1]) || undefined,
      replyCount: from.replyCount,
      replyTo: Number(from.replyTo?.split('-')[1] ?? 0),
      edits: from.edited ? 1 : 0,
      deleted: from.deleted ?? false,
      reactions: (from.reactions ?? []).map(({ userId, reaction }) => ({
        user: userId,
        text: reaction,
      })),
      chain: '',
      ...(from.sealed
        ? {
            encryption: !from.sealed.handshake
              ? ('before' as const)
              : Number(from.sealed.epoch) === 0
                ? ('beginning' as const)
                : ('keys' as const),
          }
        : {}),
      ...(from.sealed && {
        text: '',
        custom: undefined,
        system: undefined,
        uris: [],
        attachments: undefined,
        mentions: undefined,
        reactions: [],
        silent: from.sealed.silent,
      }),
    }),
    me,
  )
  checkDerivedId(message.conversation, me, message.peer)
  return message
}

/**
 * Throws if a device id is malformed. A session with such an id must not be stored, because the
 * encryption module could not start with it.
 */
function checkDeviceId(id: unknown): void {
  if (typeof id !== 'string' || !/^[0-9a-f]{16}$/.test(id))
    throw invalidResponse(new RangeError('a device id must have 8 bytes'))
}

/**
 * Returns the URI of an upload's asset, after validating what the node supplied. The URI becomes
 * part of the message, so a node must not be able to put arbitrary text into it.
 */
function assetUri(upload: string): string {
  const id = upload.slice(upload.lastIndexOf('-') + 1)
  if (!/^[0-9a-f]{32}$/.test(id))
    throw invalidResponse(new RangeError('an asset id must have 16 bytes'))
  return `/v1.0/asset/${id}`
}

function toMessages({ messages }: MessagePage, me: string, expected?: ConversationId): Message[] {
  return messages
    .flatMap(({ payload }) => payload)
    .map((message) => toMessage(message, me, expected))
}

function toListResponse(page: ListPage, me: string, fetchedAt: number): ListResponse {
  const hidden = page.hidden?.slice(0, LIST_PAGE_MAX) ?? []
  const entries = [...page.conversations.slice(0, LIST_PAGE_MAX), ...hidden]
  // The cluster lists a hidden conversation both as hidden and as removed, for the sake of clients
  // that do not know about hiding. So the user has left a removed conversation only if it is not
  // also listed as hidden.
  const hasLeft = (id: string) => !hidden.some(({ conversationId }) => conversationId === id)
  const profiles = new Map<string, ProfileRow>()
  for (const entry of entries) {
    for (const user of entry.profiles?.slice(0, ENTRY_PROFILES_MAX) ?? []) {
      const userId = boundId(user.userId)
      profiles.set(userId, { userId, profile: { ...user, userId }, fetchedAt })
    }
  }
  return {
    entries: entries.map((entry) => toConversation(entry, me)),
    profiles: [...profiles.values()],
    removed: page.removed?.slice(0, LIST_IDS_MAX).filter(hasLeft).map(checkConversationId) ?? [],
    unavailable:
      page.unavailable
        ?.slice(0, LIST_IDS_MAX)
        .map(({ conversationId }) => checkConversationId(conversationId)) ?? [],
    isIncomplete: page.incomplete === true || Boolean(page.unavailable?.length),
    next: typeof page.next_after === 'string' ? page.next_after : null,
    token: typeof page.token === 'string' ? page.token : '',
  }
}

function toConversation(entry: JsonConversation, me: string): Conversation {
  const lastMessage = entry.lastMessage
  const own = lastMessage?.senderId === me ? lastMessage : undefined
  const row = newConversation(checkConversationId(entry.conversationId), {
    kind: entry.kind === 'direct' ? 'direct' : 'group',
    name: boundId(entry.userId ?? entry.groupId),
  })
  checkDerivedId(row.id, me, row.peer)
  return {
    ...row,
    kind: entry.kind,
    posting: entry.posting,
    changes: boundCount(entry.lastChange),
    title: (row.peer.kind === 'group' && entry.name) || row.peer.name,
    unnamed: (row.peer.kind === 'group' && !entry.name) || undefined,
    memberCount: boundCount(entry.memberCount ?? 2),
    custom: entry.custom,
    muted: entry.muted,
    mentionsOnly: entry.notifications === 'mentions' || undefined,
    markedUnread: entry.markedUnread || undefined,
    clearedUpTo: entry.clearedUpTo === undefined ? undefined : boundCount(entry.clearedUpTo),
    hidden: entry.hidden,
    pins: entry.pins?.slice(-PINS_MAX).map((seq) => boundCount(seq)),
    last: boundCount(entry.lastSequence),
    retention:
      boundCount(
        entry.retention?.days ? entry.retention.days * 86_400 : entry.retention?.seconds,
      ) || undefined,
    at: boundTime(Date.parse(entry.lastActivity)),
    ...(lastMessage ? { lastMessage: toMessage(lastMessage, me, row.id) } : {}),
    read: boundCount(entry.read),
    unread: boundCount(entry.unread),
    mentions: boundCount(entry.mentions),
    first: Math.max(boundCount(entry.expiredUpTo), boundCount(entry.clearedUpTo)) + 1,
    deliveredToAll: own?.delivered ? boundCount(own.sequence) : 0,
    readByAll: own?.read ? boundCount(own.sequence) : 0,
    encrypted: entry.encrypted ?? false,
    unreadable: entry.unreadable ? boundRanges(entry.unreadable) : undefined,
    unreadCapped: entry.unreadCapped,
    pinned: entry.pinned,
    archived: entry.archived,
    capabilities: entry.capabilities?.slice(0, CAPABILITIES_MAX).map(boundName) as
      Capability[] | undefined,
    managed: entry.managed,
    tags: entry.tags?.slice(0, TAGS_MAX).map(boundName),
    avatar: entry.avatar && boundName(entry.avatar),
    otherMembers: entry.otherMembers?.slice(0, OTHER_MEMBERS_MAX).map(boundId),
  }
}
