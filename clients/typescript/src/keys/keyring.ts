// Manages the device's keys inside the encryption module. It loads the module on demand, and gives
// the module each conversation's secrets before their first use.

import type { SynodError } from '../errors.js'
import type { ConversationId } from '../ids.js'
import { importOldKeys } from '../migration/key-import.js'
import type { BatchResult, Caller, DeviceMethods } from './module-types.js'
import { openDevice, type Device } from './module.js'
import type { KeyStore } from './store.js'

/**
 * The most conversations that one batch passes to the module during a review. A review is a pass
 * over all encrypted conversations, in which the module reports the status of each.
 *
 * Each conversation costs a store read, and maybe an MLS commit.
 */
const REVIEW_STEP = 8
/**
 * How often this device's key package is checked. A single check on connecting is not enough,
 * because a connection can last longer than a key package is valid.
 */
const PACKAGE_CHECK_INTERVAL_MS = 24 * 3600 * 1000

type Stored = Awaited<ReturnType<KeyStore['start']>>

export class Keyring {
  /** Why the last attempt to load the module failed. */
  failure: SynodError | undefined
  #isLoading = false
  #isClosed = false
  #device: Device | undefined
  /** Whether `begin` has loaded the data that the module needs before any other call. */
  #isPrepared = false
  #loaded = new Set<ConversationId>()
  #wasCalled = false
  /**
   * The `requestsMax` and `behind` arguments of the last `finish`, as a string. They limit which
   * requests the module makes, so more requests may be due when they change.
   */
  #lastSituation = ''
  #packageCheckAt = 0
  #isReviewWanted = false
  #last: Pick<BatchResult, 'review' | 'wakeAt' | 'isPublished'> | undefined

  /** `onLoaded` is called when an attempt to load the module has succeeded or failed. */
  constructor(
    private readonly me: { user: string; device: string },
    private readonly store: KeyStore,
    private readonly stored: Stored,
    private readonly onLoaded: () => void,
  ) {}

  /**
   * Whether the keyring is ready to be called. The value changes only in `begin`, so it stays the
   * same throughout a batch.
   */
  get isReady(): boolean {
    return this.#isPrepared
  }
  /** Whether the module is loaded or loading. */
  get isWanted(): boolean {
    return this.#isLoading || this.#device !== undefined
  }
  /**
   * Whether this device may have published a key package. If so, others may have encrypted messages
   * for it.
   */
  get hasSecrets(): boolean {
    return this.stored.secrets.length > 0 || this.#isPrepared
  }
  /** Whether the keyring has work for the next batch, even if no event arrives. */
  get hasWork(): boolean {
    return this.#isPrepared
      ? this.#isReviewWanted || !!this.#last?.review
      : this.#device !== undefined
  }
  get wakeAt(): number {
    return this.#last?.wakeAt ?? Infinity
  }
  get isPublished(): boolean | undefined {
    return this.#last?.isPublished
  }

  /**
   * Starts loading the encryption module in the background, unless it is already loading or loaded.
   */
  load(): void {
    if (this.isWanted || this.#isClosed) return
    this.#isLoading = true
    this.failure = undefined
    openDevice(this.me.user, this.me.device, this.stored.secrets)
      .then(
        (device) => {
          if (this.#isClosed) device.close()
          else this.#device = device
        },
        (error: SynodError) => (this.failure = error),
      )
      .finally(() => {
        this.#isLoading = false
        this.onLoaded()
      })
      .catch(() => {})
  }

  /**
   * Asks the module to report the status of every encrypted conversation, starting with the next
   * batch.
   */
  requestReview(): void {
    this.#isReviewWanted = true
  }

  close(): void {
    this.#isClosed = true
    this.#device?.close()
    this.#device = undefined
  }

  /**
   * Calls a method of the module. Requires `isReady`. Before a call about a conversation, call
   * `use` for that conversation.
   */
  readonly call: Caller<DeviceMethods> = (method, ...args) => {
    if (!this.#device) return Promise.reject(new Error('the keys are closed'))
    this.#wasCalled = true
    return this.#device.call(method, ...args)
  }

  /**
   * Loads the conversation's secrets into the encryption module, unless they are already loaded.
   * They stay there until the end of the batch.
   */
  async use(id: ConversationId): Promise<void> {
    if (this.#loaded.has(id)) return
    await this.call('load', id, await this.store.secrets(id))
    this.#loaded.add(id)
  }

  /**
   * Starts a batch. Returns true if the encryption module has just imported the keys that the
   * store's migration left for it.
   *
   * `use` is a callback that must load the secrets of the given conversation into the module.
   */
  async begin(use: (id: ConversationId) => Promise<void>): Promise<boolean> {
    if (!this.#device) return false
    const old = this.#isPrepared ? undefined : this.stored.old
    if (!this.#isPrepared) for (const id of await this.call('unfinished')) await use(id)
    this.#isPrepared = true
    if (old) await importOldKeys(old, this.call, use)
    // Continue a review that is in progress. This must come before any call that could restart the
    // review.
    const review = this.#last?.review
    if (review) {
      const ids = await this.store.toReview(review.after, REVIEW_STEP, review.commits)
      for (const id of ids) {
        await use(id)
        await this.call('review', id)
      }
      if (ids.length < REVIEW_STEP) await this.call('review', undefined)
    }
    if (this.#isReviewWanted) await this.call('startReview')
    this.#isReviewWanted = false
    if (Date.now() >= this.#packageCheckAt) {
      this.#packageCheckAt = Date.now() + PACKAGE_CHECK_INTERVAL_MS
      await this.call('renewPackage', Date.now())
    }
    return old !== undefined
  }

  /**
   * Ends a batch and returns the module's report. Returns undefined if the module cannot have
   * anything to report, as when all conversations are plaintext.
   *
   * `now` is monotonic time in milliseconds. At most `requestsMax` requests are returned. `behind`
   * lists the conversations with messages that wait to be decrypted.
   */
  async finish(
    now: number,
    requestsMax: number,
    behind: ConversationId[],
  ): Promise<BatchResult | undefined> {
    const situation = `${requestsMax} ${behind.join()}`
    const isIdle = !this.#wasCalled && now < this.wakeAt && situation === this.#lastSituation
    if (!this.#isPrepared || isIdle) return undefined
    const result = await this.call('finishBatch', now, requestsMax, behind)
    const { review, wakeAt, isPublished } = result
    this.#last = { review, wakeAt, isPublished }
    this.#lastSituation = situation
    this.#loaded = new Set(result.loaded)
    this.#wasCalled = false
    return result
  }
}
