// Turns an element's URL and token function into a running chat, and reacts when they change.
//
// Each element has its own client. The clients of the same user share a store and a connection, as
// tabs do.

import { flushSync } from 'svelte'
import {
  createClient,
  indexedDbStorage,
  type Client,
  SynodError,
  type TokenProvider,
} from '@synod/sdk'
import type { Chat } from '../chat.svelte'
import {
  checkUrl,
  endSession,
  explain,
  identify,
  requestToken,
  signedOut,
  userOf,
  type Token,
} from './credentials'

const RETRY_MS_MIN = 2_000
const RETRY_MS_MAX = 60_000

export interface SessionOptions {
  url: string
  /** If this is undefined, the user is taken from a token. */
  userId: string | undefined
  token: TokenProvider
}

interface Owner {
  createChat(client: Client): Chat
  onError(error: SynodError): void
}

/**
 * Asks the application's token function who the user is. `signOut` needs this to know whose data to
 * erase if no chat has started. Rejects if the function provides no user.
 */
async function identifyAccount(options: SessionOptions | undefined) {
  if (!options) throw signedOut()
  const { url, token } = options
  const { userId, spare } = await identify(token)
  if (spare) endSession(url, spare)
  return { url, userId }
}

export class Session {
  chat = $state.raw<Chat>()
  /** Why there is no chat. */
  error = $state.raw<SynodError>()
  #options = $state.raw<SessionOptions>()
  /** The account whose chat was started last. Its stored data remains after the chat has closed. */
  #account: { url: string; userId: string } | undefined
  /**
   * Counts starts and stops, so that a start in progress notices when a later start or stop has
   * superseded it.
   */
  #attempt = 0
  #retryMs = RETRY_MS_MIN
  #retryTimer: ReturnType<typeof setTimeout> | undefined

  constructor(private readonly owner: Owner) {}

  /**
   * Whether the open chat was started for `userId`.
   *
   * Comparing with `chat.me` would not work. If the token issuer is configured with a `user_claim`,
   * the user's id in the cluster differs from the id that the application passes.
   */
  #isOpenFor(userId: string | undefined): boolean {
    return this.chat !== undefined && this.#account?.userId === userId
  }

  get canStart(): boolean {
    return this.#options !== undefined
  }

  /**
   * Applies the element's options. The running chat is kept as long as the URL and the user stay
   * the same.
   */
  configure(options: SessionOptions): void {
    const old = this.#options
    this.#options = options
    if (old?.url !== options.url || old.userId !== options.userId) {
      this.#close()
      this.error = undefined
      void this.start()
    } else if (old.token !== options.token && (!options.userId || this.error)) {
      void this.start()
    }
  }

  /** Ends the chat until the next `configure`. */
  stop(error?: SynodError): void {
    this.#options = undefined
    this.#close()
    this.#setError(error)
  }

  /** Opens the chat of the current user, unless it is open. */
  async start(): Promise<void> {
    if (!this.#options) return
    const { url, token } = this.#options
    let { userId } = this.#options
    clearTimeout(this.#retryTimer)
    const attempt = ++this.#attempt
    /** A session that the backend created only so that `identify` could learn who the user is. */
    let spare: Exclude<Token, string> = null
    try {
      checkUrl(url)
      if (!userId) ({ userId, spare } = await identify(token))
      if (attempt !== this.#attempt || this.#isOpenFor(userId)) return
      this.#closeChat()
      this.#account = { url, userId }
      const client = await createClient({
        url,
        userId,
        token: async (request) => {
          const first = spare
          spare = null
          // Use the element's newest token function only if the URL is unchanged. If the URL has
          // changed, that function may return tokens for another cluster.
          const latest = this.#options?.url === url ? this.#options.token : token
          const result = first ?? (await requestToken(latest, request))
          if (result === null && !this.chat && attempt === this.#attempt) this.#fail(signedOut())
          if (this.#isOpenFor(userId) && !this.#options?.userId && userOf(result) !== userId)
            this.#followUser(result)
          return result
        },
      })
      if (attempt === this.#attempt) this.#open(client)
      else await client.close()
    } catch (error) {
      if (attempt === this.#attempt) this.#fail(explain(error, url))
    } finally {
      if (spare) endSession(url, spare)
      spare = null
    }
  }

  /** Ends the last user's session and erases their data, also if the chat has closed or is still starting. */
  async signOut(): Promise<void> {
    if (this.chat) return this.chat.client.signOut()
    const options = this.#options
    this.#fail(signedOut())
    if (!isSecureContext) return
    const account = this.#account ?? (await identifyAccount(options))
    // A client with a token function opens only with a session, so name its default storage instead.
    // eslint-disable-next-line svelte/prefer-svelte-reactivity -- It is only parsed.
    const { origin } = new URL(account.url)
    const name = ['synod', origin !== location.origin && origin, account.userId]
      .filter(Boolean)
      .join(' ')
    const client = await createClient({ url: origin, storage: indexedDbStorage(name) })
    await client.signOut().finally(() => client.close())
  }

  /**
   * Restarts the chat after a renewed token has shown that the application now has a different
   * user.
   */
  #followUser(token: Token): void {
    if (!userOf(token)) return
    this.#close()
    void this.start()
  }

  #open(client: Client): void {
    const chat = this.owner.createChat(client)
    this.chat = chat
    this.error = undefined
    this.#retryMs = RETRY_MS_MIN
    client.on('session', ({ userId }) => {
      if (!userId && this.chat === chat) this.#fail(signedOut())
    })
    // Report `crypto_blocked` to the application, because only its developer can change the content
    // security policy that causes it.
    client.on('error', (error) => {
      if (error instanceof SynodError && error.code === 'crypto_blocked' && this.chat === chat)
        this.owner.onError(error)
    })
    let reported: string | undefined
    client.on('connection', ({ status, error }) => {
      if (error && error.code !== reported && this.chat === chat) this.owner.onError(error)
      if (error || status === 'online') reported = error?.code
    })
  }

  #fail(error: SynodError): void {
    this.#close()
    if (error.retryable) {
      this.#retryTimer = setTimeout(() => this.start(), this.#retryMs * (0.5 + Math.random()))
      this.#retryMs = Math.min(2 * this.#retryMs, RETRY_MS_MAX)
    }
    this.#setError(error)
  }

  /**
   * Sets the error, and reports it only if it differs from the previous one.
   *
   * Reporting every error could cause a loop. The error listener may render the page again and so
   * set a new token function. That restarts the chat, which may fail with the same error.
   */
  #setError(error: SynodError | undefined): void {
    const isNew = error?.code !== this.error?.code || error?.field !== this.error?.field
    this.error = error
    if (error && isNew) this.owner.onError(error)
  }

  #close(): void {
    this.#attempt += 1
    clearTimeout(this.#retryTimer)
    this.#closeChat()
  }

  #closeChat(): void {
    const { chat } = this
    if (!chat) return
    this.chat = undefined
    flushSync() // The composer saves its draft when it is destroyed.
    chat.close().catch((error: unknown) => chat.notices.showError(error))
  }
}
