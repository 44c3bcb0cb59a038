// Fetches the parts of the conversation list that are needed. It runs in the leader tab. See
// state.ts for what the device knows of the list.
//
// Requests wait in one bounded queue, which merges equal requests. They run concurrently only if
// they fetch the entries of different conversations, so an older response never overwrites a newer
// one.

import { SynodError } from '../errors.js'
import { ExpiryTimer } from '../expiry.js'
import type { ConversationId } from '../ids.js'
import { needsRole, type Conversation } from '../records.js'
import type { RestClient } from '../rest.js'
import type { ListResponse } from '../rest/list.js'
import type { Store, StoreUpdate } from '../store.js'
import type { ConversationFilter } from '../types.js'
import type { EntryEdit } from './edits.js'
import { filterQuery } from './keys.js'
import { cursorOf, isCurrent, isLoaded, LIST_PAGE_SIZE, type ListState } from './state.js'
import type { ListContext, MergedEntry } from './store.js'

/**
 * A request for data that a view lacks. The view repeats the request whenever it reads the store,
 * until the data is there.
 */
export type ListRequest =
  | { kind: 'entry'; id: ConversationId }
  /**
   * Fetch the next page for `filter`. `page` is the number of pages that the view has seen so far.
   */
  | { kind: 'page'; filter: ConversationFilter; page: number }
  | { kind: 'unread' }
  /** Send the edits of list entries that are queued in the store. */
  | { kind: 'edits' }
  /** Reports entries that an API call has already fetched and merged into the store by itself. */
  | { kind: 'merged'; entries: MergedEntry[] }

/**
 * The reasons to fetch an entry:
 *
 * - `shown`: the entry is fetched unless it has become current in the meantime.
 * - `changed`: the entry is always fetched.
 * - `joined`: the entry is always fetched, and fetched again while it is absent, because the list
 *   lags behind a join.
 */
const REASONS = ['shown', 'changed', 'joined'] as const
type Reason = (typeof REASONS)[number]

type Work =
  | { kind: 'changes' }
  | { kind: 'entry'; id: ConversationId; reason: Reason }
  | { kind: 'role'; id: ConversationId }
  | Extract<ListRequest, { kind: 'page' | 'unread' | 'edits' }>

interface Task {
  key: string
  work: Work
  attempts: number
  notBefore: number
  /**
   * Set if this entry must be fetched with a request of its own.
   *
   * When many entries are due, the client fetches the list's changes instead of each entry. This
   * flag marks an entry for which that has already been tried, or would not help.
   */
  isCovered?: boolean
}

const PRIORITIES: Work['kind'][] = ['edits', 'changes', 'entry', 'page', 'unread', 'role']
const TASKS_MAX = 200
/** The most requests for entries, or for roles, that run at the same time. */
const REQUESTS_MAX = 4
/**
 * If more entries than this have changed, the client makes one request for the list's changes
 * instead of one request per entry.
 */
const BURST_ENTRIES = 8
/**
 * The most pages of changes that are fetched to catch up after being offline. Pages can be short.
 */
const CHANGE_PAGES_MAX = 20
const RETRY_INITIAL_MS = 3_000
const RETRY_MS_MAX = 30_000
/**
 * The initial delay before the entry of a newly joined conversation is fetched again, if the
 * cluster's list does not have it yet.
 */
const JOIN_RETRY_MS = 400
/**
 * The maximum number of attempts in two cases: a request that the cluster keeps refusing, and
 * fetching the list entry of a conversation that the user has just joined.
 */
const ATTEMPTS_MAX = 6
/** Minimum interval between requests for the unread total. */
const UNREAD_INTERVAL_MS = 1_000

export interface ListListener {
  isConnected(): boolean
  onStoreChanged(updates: StoreUpdate[]): void
  onMerged(entries: MergedEntry[]): void
  /**
   * Resolves when the node has answered all of a conversation's read confirmations that are in
   * flight.
   */
  readsAnswered(conversation: ConversationId): Promise<void>
  /** The device has caught up with the list. */
  onSynced(): void
}

export class ListSync {
  readonly #tasks = new Map<string, Task>()
  readonly #expiry = new ExpiryTimer(
    () => this.store.list.expiringGroups(),
    () => this.sync(),
  )
  /**
   * The current round of requests.
   *
   * `tasks` are the requests in flight. `overtaken` has the conversations whose entry was changed
   * by a frame after those requests were sent, so that the responses may be out of date.
   */
  #round: { tasks: Task[]; overtaken: Set<ConversationId> } | undefined
  #timer: ReturnType<typeof setTimeout> | undefined
  /**
   * False until the first connection attempt. Until then, the requests of views are held back,
   * because the list changes that are fetched on connecting may make them unnecessary.
   */
  #isStarted = false
  #isStopped = false
  #isUnreadStale = true
  #unreadAt = -Infinity

  constructor(
    private readonly me: string,
    private readonly store: Store,
    private readonly rest: Pick<RestClient, 'list' | 'people'>,
    private readonly listener: ListListener,
  ) {}

  stop(): void {
    this.#isStopped = true
    this.#round = undefined
    this.#expiry.stop()
    clearTimeout(this.#timer)
  }

  /**
   * Catches up with the list on a new connection. Requests that are still in flight to the previous
   * node are queued again instead of being waited for.
   */
  onConnected(): void {
    for (const task of this.#round?.tasks ?? [])
      if (!this.#tasks.has(task.key)) this.#tasks.set(task.key, task)
    this.#round = undefined
    for (const task of this.#tasks.values()) task.notBefore = 0
    this.sync()
  }

  /**
   * Loads the list on a new device even though the connection failed. Some networks allow HTTP
   * requests but block the WebSocket or WebTransport connection, and a new device has nothing else
   * to show.
   */
  async onDialFailed(): Promise<void> {
    const list = await this.store.list.state().catch(() => undefined)
    this.#isStarted = true
    if (list && !isLoaded(list)) this.sync()
    else this.#schedule(0)
  }

  /** Asks for the changes of the list, or on a new device for its first page. */
  sync(): void {
    this.#isStarted = true
    this.#add({ kind: 'edits' })
    this.#add({ kind: 'changes' })
  }

  request(request: ListRequest): void {
    if (request.kind === 'entry') this.fetchEntry(request.id, 'shown')
    else if (request.kind === 'page' || request.kind === 'edits') this.#add(request)
    else if (request.kind === 'merged') this.#onMerged(request.entries)
    else if (this.#isUnreadStale) this.#add(request, this.#unreadAt + UNREAD_INTERVAL_MS)
  }

  fetchEntry(id: ConversationId, reason: Reason): void {
    // Unless the entry is merely being shown, the fetch was caused by a change or a join. A
    // response that is already in flight may be from before that event, so it must not count as the
    // answer to this request.
    if (reason !== 'shown') this.onEntryChanged(id)
    this.#add({ kind: 'entry', id, reason })
  }

  /**
   * Notes that a frame has changed an entry. A response that is already in flight may have the
   * older state, and storing it would undo the change.
   */
  onEntryChanged(id: ConversationId): void {
    this.#round?.overtaken.add(id)
  }

  onUnreadChanged(): void {
    this.#isUnreadStale = true
  }

  onRetentionChanged(): void {
    this.#expiry.onRetentionChanged()
  }

  #add(work: Work, notBefore = 0): void {
    const key = keyOf(work)
    const queued = this.#tasks.get(key)
    if (queued) {
      if (rankOf(work) >= rankOf(queued.work)) queued.work = work
    } else if (this.#tasks.size < TASKS_MAX || isEssential(work)) {
      this.#tasks.set(key, { key, work, attempts: 0, notBefore })
    } else if (rankOf(work) > 0) {
      // The queue is full, so fetch the list's changes instead, which will include this changed
      // entry. A request from a view needs no such fallback: it is simply dropped, because the view
      // repeats it.
      this.sync()
    }
    this.#schedule(0)
  }

  #schedule(delay: number): void {
    clearTimeout(this.#timer)
    if (this.#isStarted && !this.#isStopped && !this.#round && delay !== Infinity)
      this.#timer = setTimeout(() => void this.#run(), delay)
  }

  async #run(): Promise<void> {
    for (let tasks = this.#takeDue(); tasks.length > 0; tasks = this.#takeDue()) {
      const round = { tasks, overtaken: new Set<ConversationId>() }
      const isStale = () => this.#round !== round
      this.#round = round
      await Promise.all(
        tasks.map((task) =>
          this.#perform(task, isStale).catch((error: unknown) => {
            if (!isStale()) this.#onFailed(task, error)
          }),
        ),
      )
      if (isStale()) return
      this.#round = undefined
    }
    this.#schedule(
      Math.min(...[...this.#tasks.values()].map(({ notBefore }) => notBefore)) - Date.now(),
    )
  }

  /** Removes from the queue the tasks to run next. */
  #takeDue(): Task[] {
    const now = Date.now()
    const due = () => [...this.#tasks.values()].filter(({ notBefore }) => notBefore <= now)
    const burst = due().filter(({ work, isCovered }) => rankOf(work) > 0 && !isCovered)
    if (burst.length > BURST_ENTRIES) {
      for (const task of burst) task.isCovered = true
      this.sync()
    }
    const ready = due()
    const kind = PRIORITIES.find((kind) => ready.some(({ work }) => work.kind === kind))
    // Serve the latest request first, because it is for the conversation that the user has just
    // opened.
    const tasks = ready
      .filter(({ work }) => work.kind === kind)
      .slice(kind === 'page' ? -1 : -REQUESTS_MAX)
    for (const { key } of tasks) this.#tasks.delete(key)
    clearTimeout(this.#timer)
    return tasks
  }

  /**
   * Handles a failed task. While there is no connection, nothing is retried, because the next
   * connection catches up anyway.
   */
  #onFailed(task: Task, error: unknown): void {
    const problem = error instanceof SynodError ? error.problem : undefined
    const isGivenUp =
      problem?.retryable === false && task.attempts >= ATTEMPTS_MAX && !isEssential(task.work)
    if (isGivenUp || !this.listener.isConnected()) return
    const backoff = Math.min(RETRY_MS_MAX, RETRY_INITIAL_MS * 2 ** task.attempts)
    this.#retry(task, Math.max(backoff, problem?.retryAfter ?? 0))
  }

  #retry(task: Task, delay: number): void {
    this.#tasks.set(task.key, {
      ...task,
      attempts: task.attempts + 1,
      notBefore: Date.now() + delay,
    })
  }

  async #perform(task: Task, isStale: () => boolean): Promise<void> {
    const { work } = task
    const list = await this.store.list.state()
    switch (work.kind) {
      case 'edits':
        return this.#sendEdits(isStale)
      case 'changes':
        return this.#catchUp(task, list, isStale)
      case 'entry': {
        const { id, reason } = work
        if (reason === 'shown' && isCurrent(list, id, await this.store.conversations.get(id)))
          return
        const response = await this.rest.list.entry(id, this.me)
        if (response) return this.#merge(response, {}, isStale)
        if (reason === 'joined' && task.attempts + 1 < ATTEMPTS_MAX)
          return this.#retry(task, JOIN_RETRY_MS * 2 ** task.attempts)
        return this.#merge(undefined, { absent: { id, at: Date.now() } }, isStale)
      }
      case 'page': {
        const { filter, page } = work
        const { after, pages } = cursorOf(list, filter)
        if (!isLoaded(list) || after === null || pages !== page) return
        const response = await this.rest.list.page({ filter, after }, this.me)
        return this.#merge(response, { page: { filter, next: response.next } }, isStale)
      }
      case 'unread':
        return this.#fetchUnread(isStale)
      case 'role':
        return this.#fetchRole(work.id, isStale)
    }
  }

  /**
   * Sends the queued edits one by one, in order. If an edit fails with an error that may be
   * temporary, this throws, and the remaining edits stay in the queue.
   */
  async #sendEdits(isStale: () => boolean): Promise<void> {
    for (const edit of await this.store.list.edits()) {
      if (isStale()) return
      const problem = await this.#sendEdit(edit).then(
        () => undefined,
        (error: unknown) => {
          if (error instanceof SynodError && isRefusal(error)) return error.problem
          throw error
        },
      )
      const updates = await this.store.list.completeEdit(edit.id, problem)
      this.#isUnreadStale = true
      // The edit was already applied locally. If the cluster refused it, fetch the entry to restore
      // the cluster's state. That does not bring back any messages that the edit has deleted from
      // this device.
      if (problem) this.fetchEntry(edit.conversation, 'changed')
      this.listener.onStoreChanged(updates)
    }
  }

  async #sendEdit(edit: EntryEdit): Promise<void> {
    if (edit.kind === 'markedUnread' && edit.value) await this.#finishReading(edit.conversation)
    await this.rest.list.edit(edit)
  }

  /**
   * Makes sure that the cluster has stored what the user has read, before the conversation is
   * marked as unread. A read confirmation that arrived later would remove the mark.
   */
  async #finishReading(id: ConversationId): Promise<void> {
    await this.listener.readsAnswered(id)
    const row = await this.store.conversations.get(id)
    // Confirm what the user read while offline, unless the conversation is encrypted. The
    // confirmation for an encrypted conversation must list the unreadable messages, so it is not
    // sent until the user reads that conversation again.
    if (row && !row.encrypted && row.read > (row.acknowledgedRead ?? 0))
      await this.rest.list.markRead(id, row.read)
  }

  async #catchUp(task: Task, old: ListState, isStale: () => boolean): Promise<void> {
    this.#isUnreadStale = true
    const isCaughtUp = old.token !== '' && (await this.#fetchChanges(old, isStale))
    if (isStale()) return
    let isIncomplete = false
    if (!isCaughtUp) {
      const response = await this.rest.list.page({}, this.me)
      const { next, token } = response
      await this.#merge(response, { page: { filter: {}, next, isFirst: true }, token }, isStale)
      isIncomplete = response.unavailable.length > 0
    }
    const { missing, token } = await this.store.list.state()
    const expiring = await this.store.list.expiringGroups()
    if (isStale()) return
    if (isIncomplete && !token) this.#onFailed(task, undefined)
    else for (const id of missing) this.#addMissing(id)
    this.#expiry.onListFetched(expiring)
    this.listener.onSynced()
  }

  /**
   * Fetches and stores the list's changes. Returns false if the cluster no longer has the changes,
   * or if there are so many that it is cheaper to fetch the stored pages again.
   */
  async #fetchChanges(list: ListState, isStale: () => boolean): Promise<boolean> {
    let since = list.token
    let budget = LIST_PAGE_SIZE * Math.max(1, cursorOf(list, {}).pages)
    for (let pages = 0; pages < CHANGE_PAGES_MAX && budget > 0 && !isStale(); pages += 1) {
      const response = await this.rest.list.page({ since }, this.me).catch((error: unknown) => {
        if (error instanceof SynodError && [400, 410, 422].includes(error.status ?? 0)) return
        throw error
      })
      if (!response) return false
      const { entries, removed, next, token } = response
      await this.#merge(response, { removed, token }, isStale)
      if (next === null) return true
      since = token
      budget -= entries.length
    }
    return false
  }

  async #merge(
    response: ListResponse | undefined,
    context: ListContext,
    isStale: () => boolean,
  ): Promise<void> {
    const { entries = [], unavailable = [], profiles = [] } = response ?? {}
    const { updates, merged } = await this.store.list.merge(
      entries,
      { ...context, unavailable, profiles },
      isStale,
    )
    if (isStale()) return
    const overtaken = this.#round!.overtaken
    for (const id of [...entries.map(({ id }) => id), ...(context.removed ?? [])]) {
      if (overtaken.delete(id)) this.#add({ kind: 'entry', id, reason: 'changed' })
      else if (!context.removed?.includes(id)) this.#tasks.delete(`entry ${id}`)
    }
    for (const id of unavailable.slice(0, TASKS_MAX / 2)) this.#addMissing(id)
    this.#onMerged(merged)
    this.listener.onStoreChanged(updates)
  }

  #onMerged(merged: MergedEntry[]): void {
    const rows = merged.map(({ row }) => row)
    for (const { id } of rows.filter(needsRole)) this.#add({ kind: 'role', id })
    this.#expiry.onEntriesFetched(rows)
    this.listener.onMerged(merged)
  }

  #addMissing(id: ConversationId): void {
    const work = { kind: 'entry', id, reason: 'changed' } as const
    const key = keyOf(work)
    // When many entries are due at once, `#takeDue` fetches the list's changes instead of each
    // entry. That would not help here, because the changes would only report this entry as
    // unavailable again. `isCovered` makes sure that the entry gets a request of its own.
    if (!this.#tasks.has(key) && this.#tasks.size < TASKS_MAX / 2)
      this.#tasks.set(key, {
        key,
        work,
        attempts: 0,
        notBefore: Date.now() + RETRY_INITIAL_MS,
        isCovered: true,
      })
  }

  async #fetchUnread(isStale: () => boolean): Promise<void> {
    if (!this.#isUnreadStale) return
    this.#isUnreadStale = false
    this.#unreadAt = Date.now()
    try {
      await this.store.list.saveUnreadTotal(this.me, await this.rest.list.unread(), isStale)
    } catch (error) {
      this.#isUnreadStale = true
      throw error
    }
    if (!isStale()) this.listener.onStoreChanged([])
  }

  /**
   * Fetches this user's role in a channel. A separate request is needed because the list entry does
   * not say whether the user may post.
   */
  async #fetchRole(id: ConversationId, isStale: () => boolean): Promise<void> {
    const row = await this.store.conversations.get(id)
    if (!row || !needsRole(row)) return
    const channel = await this.rest.people.group(row.peer.name)
    if (isStale()) return
    await this.store.conversations.saveRole(id, channel, lastKnownChange(row))
    this.listener.onStoreChanged([])
  }
}

/** Whether the error is a definite refusal by the cluster. */
function isRefusal({ status, problem }: SynodError): boolean {
  return status !== undefined && status !== 401 && !problem.retryable && !problem.unknown
}

/**
 * Whether this work must never be dropped from the queue, because nothing would request it again.
 */
function isEssential({ kind }: Work): boolean {
  return kind === 'changes' || kind === 'edits'
}

function keyOf(work: Work): string {
  if (work.kind === 'page') return `page ${filterQuery(work.filter)}`
  return 'id' in work ? `${work.kind} ${work.id}` : work.kind
}

function rankOf(work: Work): number {
  return work.kind === 'entry' ? REASONS.indexOf(work.reason) : 0
}

function lastKnownChange({ changes, listedChanges = 0 }: Conversation): number {
  return Math.max(changes, listedChanges)
}
