// The leader tab's background work on the key backup: it restores, uploads, deletes, and looks up
// messages that this device could not decrypt.
//
// It makes one request at a time, and makes no requests unless this device has the backup's keys.

import { localProblem, SynodError } from '../errors.js'
import type { CallKeys } from '../keys/calls.js'
import type { BackupEntry } from '../keys/module-types.js'
import { OLD_CONTACT_PREFIX } from '../migration/formats.js'
import type { RestClient } from '../rest.js'
import { ALL_KEYS, keyOf } from '../tables.js'
import { BackupApi, BATCH_ENTRIES_MAX, type EntryPage } from './api.js'
import {
  IDENTITY_PREFIX,
  messageEntryId,
  parseMessageEntryId,
  type ActiveBackup,
  type BackupKeys,
  type Restore,
} from './queue.js'
import type { BackupStore, Download } from './store.js'

/** Delay after a change, so that a burst of messages takes one request. */
const DEBOUNCE_MS = 1_000
/**
 * The maximum number of identities in one request. This many fit even with the longest user ids.
 */
const IDENTITIES_PER_REQUEST = BATCH_ENTRIES_MAX / 2
const BACKOFF_INITIAL_MS = 2_000
/**
 * How often to check whether the backup was replaced or its contacts have changed. This is also the
 * longest backoff.
 */
const CHECK_INTERVAL_MS = 5 * 60_000

export interface BackupListener {
  onChanged(): void
  onError(error: unknown): void
}

/** Tracks when a task is next due. Each call to `defer` doubles the delay. */
class Backoff {
  dueAt = 0
  #delay = BACKOFF_INITIAL_MS

  get isDue(): boolean {
    return Date.now() >= this.dueAt
  }

  defer(atLeast = 0): void {
    this.dueAt = Date.now() + Math.max(atLeast, this.#delay)
    this.#delay = Math.min(CHECK_INTERVAL_MS, this.#delay * 2)
  }
}

export class BackupSync {
  readonly #api: BackupApi
  #keyId = ''
  #checkAt = 0
  /** Delays all work after a failure. */
  #retry = new Backoff()
  /** Delays only uploads, after the cluster refused one, for example because the quota is used up. */
  #upload = new Backoff()
  #lookup = new Backoff()
  #lookupBefore = ALL_KEYS.to
  #lookupCause = 0
  #timer: ReturnType<typeof setTimeout> | undefined
  #timerAt = Infinity
  #running: Promise<void> | undefined
  #isDirty = false
  #isStopped = false

  constructor(
    private readonly me: string,
    private readonly store: BackupStore,
    private readonly rest: Pick<RestClient, 'call' | 'messages'>,
    private readonly call: CallKeys,
    private readonly listener: BackupListener,
  ) {
    this.#api = new BackupApi(rest)
  }

  /** Signals that the store changed. */
  wake(): void {
    this.#runAt(Date.now() + DEBOUNCE_MS)
  }

  /** Does all work now, whatever the backoffs. Resolves when nothing more is due. */
  runNow(): Promise<void> {
    this.#keyId = ''
    return this.#run()
  }

  /**
   * Stops the background work. A request in flight may still complete, and its result is then
   * handled as usual.
   */
  stop(): void {
    this.#isStopped = true
    clearTimeout(this.#timer)
  }

  #runAt(at: number): void {
    if (this.#isStopped || at >= this.#timerAt) return
    clearTimeout(this.#timer)
    this.#timerAt = at
    this.#timer = setTimeout(
      () => {
        this.#timerAt = Infinity
        void this.#run()
      },
      Math.min(CHECK_INTERVAL_MS, at - Date.now()),
    )
  }

  #run(): Promise<void> {
    this.#isDirty = true
    return (this.#running ??= Promise.resolve().then(async () => {
      while (this.#isDirty && !this.#isStopped) {
        this.#isDirty = false
        try {
          if (await this.#attempt()) this.#isDirty = true
        } catch (error) {
          if (!this.#isStopped) this.listener.onError(error) // The store failed.
          this.#retry.defer()
          this.#runAt(this.#retry.dueAt)
        }
      }
      this.#running = undefined
    }))
  }

  /** Runs one step and records its outcome. Returns whether more may be due. */
  async #attempt(): Promise<boolean> {
    const state = await this.store.state()
    if (state?.status !== 'active') return false
    const { keyId } = state.keys
    this.#resetBackoffs(state)
    if (!this.#retry.isDue) {
      this.#runAt(this.#retry.dueAt)
      return false
    }
    try {
      if (!(await this.#step(state))) {
        this.#runAt(
          Math.min(
            this.#checkAt,
            this.#lookup.dueAt,
            this.#upload.isDue ? Infinity : this.#upload.dueAt,
          ),
        )
        return false
      }
      this.#retry = new Backoff()
      if (state.problem && this.#upload.isDue) await this.store.setProblem(keyId, undefined)
    } catch (error) {
      if (!(error instanceof SynodError)) throw error
      if (this.#isStopped) return false
      if (isOtherBackup(error) && !(await this.#isStillCurrent(keyId).catch(() => true)))
        return true
      this.#retry.defer(error.problem.retryAfter)
      await this.store.setProblem(keyId, error.problem)
    }
    this.listener.onChanged()
    return true
  }

  #resetBackoffs({ keys: { keyId }, undecrypted, restored }: ActiveBackup): void {
    // Reset the backoff for looking up undecrypted messages if the backup is new, or if another
    // message has failed to decrypt or was restored. A restored message suggests that another
    // device is uploading, so more entries may follow.
    if (keyId !== this.#keyId || undecrypted + restored !== this.#lookupCause)
      this.#lookup = new Backoff()
    this.#lookupCause = undecrypted + restored
    if (keyId === this.#keyId) return
    this.#keyId = keyId
    this.#checkAt = 0
    this.#retry = new Backoff()
    this.#upload = new Backoff()
  }

  /** Does the most urgent piece of work. Returns false if there is none. */
  async #step(state: ActiveBackup): Promise<boolean> {
    const { restore, keys } = state
    const { keyId } = keys
    if (Date.now() >= this.#checkAt) await this.#check(keys)
    else if (restore?.phase === 'entries') await this.#restoreEntries(keys, restore)
    else if (state.backlogBefore) await this.store.queueBacklog(keyId)
    else if (await this.#sendIdentities(keys)) return true
    else if ((await this.#sendDeletions(keyId)) || (await this.#sendUploads(keys))) return true
    else if (restore) await this.#restoreHistory(keyId)
    else if (this.#lookup.isDue) await this.#lookUp(keys)
    else return false
    return true
  }

  /**
   * Asks the cluster whether `keyId` is still its backup. If not, this device stops using that
   * backup.
   */
  async #isStillCurrent(keyId: string): Promise<boolean> {
    const remote = (await this.#api.summary())?.keyId
    if (remote === keyId) return true
    await this.store.observe(this.me, keyId, remote)
    this.listener.onChanged()
    return false
  }

  /**
   * Downloads the backed-up identities and verified contacts. This runs before any upload, so that
   * this device does not overwrite a newer version in the backup with its older one.
   */
  async #check(keys: BackupKeys): Promise<void> {
    for (const prefix of [IDENTITY_PREFIX, OLD_CONTACT_PREFIX]) {
      for (let after: string | null = ''; after !== null && !this.#isStopped;) {
        const page = checkKeyId(await this.#api.entries(prefix, after), keys)
        const damaged = await this.call('mergeIdentities', keys, page.entries)
        const downloads = damaged.map((id) => ({ id, content: undefined }))
        if (downloads.length > 0) await this.store.addDownloads(keys.keyId, this.me, downloads)
        after = nextAfter(page, after)
      }
    }
    this.#checkAt = Date.now() + CHECK_INTERVAL_MS
  }

  async #decryptPage(keys: BackupKeys, page: EntryPage): Promise<Download[]> {
    const { entries } = checkKeyId(page, keys)
    const messages = entries.length > 0 ? await this.call('decryptMessages', keys, entries) : []
    return entries.map(({ id }, at) => {
      const position = parseMessageEntryId(id)
      const message = messages[at]
      if (!position || !message) return { id, content: undefined }
      const { sender, messageId, body, signer, shownName } = message
      const content = { ...position, sender, messageId, body, ...(signer && { signer }) }
      return { id, content, shownName }
    })
  }

  async #restoreEntries(
    keys: BackupKeys,
    { after, done, total }: Restore & { phase: 'entries' },
  ): Promise<void> {
    const page = await this.#api.entries('m/', after)
    const next = nextAfter(page, after)
    const progress = { done: done + page.entries.length, total }
    const restore: Restore =
      next === null
        ? { ...progress, phase: 'history', before: ALL_KEYS.to }
        : { ...progress, phase: 'entries', after: next }
    await this.store.addDownloads(keys.keyId, this.me, await this.#decryptPage(keys, page), restore)
  }

  /** Fetches the messages of restored entries, so that search finds them and their edits apply. */
  async #restoreHistory(keyId: string): Promise<void> {
    const wanted = await this.store.nextUnfetched(keyId)
    if (!wanted) return
    const anchor = wanted.hasSuccessor ? { before: wanted.seq + 1 } : { around: wanted.seq }
    const messages = await this.rest.messages
      .history(wanted.conversation, anchor, this.me)
      .catch((error: unknown) => {
        if (isRefusal(error)) return [] // This user has left, or the messages have expired.
        throw error
      })
    await this.store.addHistory(keyId, this.me, wanted, messages)
  }

  async #sendDeletions(keyId: string): Promise<boolean> {
    const ids = await this.store.nextDeletions()
    if (ids.length === 0) return false
    await this.#api.update(keyId, [], ids)
    await this.store.completeDeletions(keyId, ids)
    return true
  }

  async #sendIdentities(keys: BackupKeys): Promise<boolean> {
    if (!this.#upload.isDue || !(await this.store.hasIdentityUploads())) return false
    const entries = (await this.call('identitiesToUpload', keys)).slice(0, IDENTITIES_PER_REQUEST)
    if (entries.length === 0) return false
    if (await this.#put(keys, entries)) await this.call('mergeIdentities', keys, entries)
    return true
  }

  async #sendUploads(keys: BackupKeys): Promise<boolean> {
    const uploads = this.#upload.isDue ? await this.store.nextUploads() : []
    if (uploads.length === 0) return false
    const messages = uploads.flatMap(({ id, content }) => (content ? { ...content, id } : []))
    if (await this.#put(keys, await this.call('encryptMessages', keys, messages)))
      await this.store.completeUploads(keys.keyId, uploads)
    return true
  }

  /** Uploads entries. If the cluster refuses them, delays further uploads and returns false. */
  async #put({ keyId }: BackupKeys, entries: BackupEntry[]): Promise<boolean> {
    try {
      if (entries.length > 0) await this.#api.update(keyId, entries, [])
    } catch (error) {
      if (!isRefusal(error) || isOtherBackup(error)) throw error
      this.#upload.defer()
      await this.store.setProblem(keyId, error.problem)
      return false
    }
    this.#upload = new Backoff()
    return true
  }

  /**
   * Takes the next range of messages that this device could not decrypt, and looks for their
   * entries in the backup. Other devices may have uploaded them since the restore.
   */
  async #lookUp(keys: BackupKeys): Promise<void> {
    const range = await this.store.nextUndecrypted(this.#lookupBefore)
    if (!range) {
      this.#lookupBefore = ALL_KEYS.to
      return this.#lookup.defer()
    }
    const { conversation, first, last } = range
    const end = messageEntryId({ conversation, seq: last })
    for (
      let after: string | null = messageEntryId({ conversation, seq: first - 1 });
      after !== null && after < end && !this.#isStopped;
    ) {
      const page = await this.#api.entries(`m/${conversation}/`, after, last - first + 1)
      await this.store.addDownloads(keys.keyId, this.me, await this.#decryptPage(keys, page))
      after = nextAfter(page, after)
    }
    this.#lookupBefore = keyOf({ conversation, seq: first })
  }
}

/** Whether this error suggests that the cluster's backup was replaced or deleted. */
function isOtherBackup({ code }: SynodError): boolean {
  return code === 'conflict' || code === 'not_found'
}

/** Whether repeating the request would not help. */
function isRefusal(error: unknown): error is SynodError {
  return (
    error instanceof SynodError &&
    !error.retryable &&
    !error.problem.unknown &&
    error.status !== undefined &&
    error.status !== 401
  )
}

/**
 * Returns the cursor of the next page, or null at the end. A cursor that does not advance also ends
 * the listing, so that it cannot loop forever.
 */
function nextAfter({ next }: EntryPage, after: string): string | null {
  return next !== null && next > after ? next : null
}

function checkKeyId(page: EntryPage, { keyId }: BackupKeys): EntryPage {
  if (page.keyId === keyId) return page
  throw new SynodError(localProblem('conflict', 'The key backup was replaced.'))
}
