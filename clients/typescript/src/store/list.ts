// The transactions of the conversation list: its windows, the unread total, the user's queued edits
// and the merging of fetched entries.

import type { Problem } from '../errors.js'
import { generateId, type ConversationId } from '../ids.js'
import { completeEdit, queueEdit, readEdits, type EntryEdit } from '../list/edits.js'
import { ENCRYPTED_MENTIONS, EXPIRING, UNCONFIRMED } from '../list/keys.js'
import { cursorOf, isLoaded, type ListState } from '../list/state.js'
import {
  mergeList,
  readIndexed,
  readMatching,
  readState,
  type ListContext,
  type MergedEntry,
} from '../list/store.js'
import type { ProfileRow, ProfileStore } from '../profiles/store.js'
import type { RecentChanges } from '../recent-changes.js'
import type { Conversation } from '../records.js'
import type { RunTransaction, StoreUpdate } from '../tables.js'
import type { ConversationFilter, UnreadTotal } from '../types.js'
import { readOutbox } from './outbox.js'

/** The newest `limit` conversations that match `filter`. */
interface ListQuery {
  filter: ConversationFilter
  limit: number
}

/**
 * How many groups with a retention period are read. Only those with the shortest periods are
 * needed, because they determine how often the device looks for expired messages.
 */
const EXPIRING_MAX = 100

export class ListStore {
  constructor(
    private readonly run: RunTransaction,
    private readonly recent: RecentChanges,
    private readonly profiles: ProfileStore,
  ) {}

  state(): Promise<ListState> {
    return this.run('read', readState)
  }

  /**
   * Reads everything that a window on the conversation list shows, in one transaction.
   *
   * The returned `rows` go back as far as the filter's cursor, or as far as the time `since` if
   * that is earlier.
   */
  window({ filter, limit, since, pinned }: ListQuery & { since: number; pinned?: ListQuery }) {
    return this.run('read', async (tx) => {
      const list = await readState(tx)
      const floor = isLoaded(list) ? Math.min(since, cursorOf(list, filter).floor) : 0
      const [rows, pinnedRows, outbox] = await Promise.all([
        readMatching(tx, filter, floor, limit),
        pinned ? readMatching(tx, pinned.filter, 0, pinned.limit) : [],
        readOutbox(tx),
      ])
      return { list, rows, pinnedRows, outbox }
    })
  }

  /** Returns the stored conversations that have unread messages, newest first. */
  unreadConversations(): Promise<Conversation[]> {
    return this.run('read', (tx) => readMatching(tx, { unread: true }, 0))
  }

  /** Returns the groups with the shortest retention periods. */
  expiringGroups(): Promise<Conversation[]> {
    return this.run('read', (tx) => readIndexed(tx, [EXPIRING], EXPIRING_MAX))
  }

  /** Returns the conversations in which the user has read more than the cluster is known to have stored. */
  unconfirmedReads(): Promise<Conversation[]> {
    return this.run('read', (tx) => readIndexed(tx, [UNCONFIRMED]))
  }

  /**
   * Returns the unread total that the cluster last reported, plus the mentions in encrypted
   * messages, which the cluster cannot count.
   */
  unreadTotal(): Promise<UnreadTotal | undefined> {
    return this.run('read', async (tx) => {
      const total = await tx.meta.get('unreadTotal')
      if (!total) return undefined
      const rows = await readIndexed(tx, [ENCRYPTED_MENTIONS])
      return {
        ...total,
        messages: rows.reduce((sum, { mentions }) => sum + mentions, total.messages),
        conversations:
          total.conversations + rows.filter(({ markedUnread }) => !markedUnread).length,
      }
    })
  }
  saveUnreadTotal(me: string, total: UnreadTotal, isStale: () => boolean): Promise<void> {
    return this.run('write', async (tx) => {
      if ((await tx.meta.get('owner')) === me && !isStale()) await tx.meta.put('unreadTotal', total)
    })
  }

  /**
   * Returns the list position (`after`) at which the scan for encrypted conversations continues, or
   * null if the scan has finished.
   */
  async encryptedScan(): Promise<string | null> {
    const after = await this.run('read', (tx) => tx.meta.get('encryptedScan'))
    return after === undefined ? '' : after
  }
  saveEncryptedScan(me: string, after: string | null, isStale: () => boolean): Promise<void> {
    return this.run('write', async (tx) => {
      if ((await tx.meta.get('owner')) === me && !isStale())
        await tx.meta.put('encryptedScan', after)
    })
  }

  /** Applies an edit of a list entry, and queues it for the cluster. Durable on return. */
  queueEdit(edit: EntryEdit): Promise<void> {
    return this.run('durable', (tx) => queueEdit(tx, edit))
  }
  /**
   * Queues the removal of a conversation's unread mark, and returns whether it had one.
   *
   * A read confirmation would also remove the mark, but none is sent if the user only rereads
   * messages. The removal therefore needs a request of its own.
   */
  removeUnreadMark(conversation: ConversationId): Promise<boolean> {
    return this.run('write', async (tx) => {
      if (!(await tx.conversations.get(conversation))?.markedUnread) return false
      await queueEdit(tx, { id: generateId(), conversation, kind: 'markedUnread', value: false })
      return true
    })
  }
  edits(): Promise<EntryEdit[]> {
    return this.run('read', readEdits)
  }
  completeEdit(id: string, problem: Problem | undefined): Promise<StoreUpdate[]> {
    return this.run('write', async (tx) => {
      await completeEdit(tx, id, problem)
      return tx.updates
    })
  }

  /** Merges entries of the cluster's conversation list, and the profiles that came with them. For `isStale`, see `Store.record`. */
  merge(
    entries: Conversation[],
    { profiles = [], ...context }: ListContext & { profiles?: ProfileRow[] } = {},
    isStale = () => false,
  ): Promise<{ updates: StoreUpdate[]; merged: MergedEntry[] }> {
    return this.run('write', async (tx) => {
      const me = await tx.meta.get('owner')
      if (!me || isStale()) return { updates: [], merged: [] }
      const listed = entries.map((entry) => this.recent.applyToListed(entry))
      const merged = await mergeList(tx, me, listed, context)
      if (profiles.length > 0) {
        await this.profiles.putPartial(tx, profiles)
        tx.updates.push({
          type: 'profiles',
          event: { users: profiles.map(({ userId }) => userId) },
        })
      }
      return { updates: tx.updates, merged }
    })
  }
}
