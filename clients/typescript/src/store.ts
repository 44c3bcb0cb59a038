// The device's data, on top of a `ClientStorage` that all tabs may share. Any tab may add to the
// outbox, but only the leader tab sends from it.
//
// Order numbers are assigned inside transactions, which the storage serializes across tabs.
//
// An engine batch, a list request or a download may finish after the user has signed out. The
// transaction that would store its result then finds no `owner` row, and stores nothing.

import { activeBackup } from './backup/queue.js'
import { BackupStore } from './backup/store.js'
import type { StoreRecord } from './core.js'
import { invalid, localProblem, SynodError, type Problem } from './errors.js'
import { generateId, group, toHex, type ConversationId, type Peer } from './ids.js'
import { nonSecretRandomBytes } from './runtime.js'
import { applyBoundaries } from './keys/boundary.js'
import { requireEncryptionSupport } from './keys/module.js'
import {
  adoptKeys,
  applyKeys,
  KeyStore,
  markRewritten,
  type EncryptionRequest,
} from './keys/store.js'
import {
  completeEdit,
  deleteUpTo,
  queueEdit,
  readEdits,
  withQueuedEdits,
  type EntryEdit,
} from './list/edits.js'
import { ENCRYPTED_MENTIONS, EXPIRING, UNCONFIRMED } from './list/keys.js'
import { cursorOf, isCurrent, isKnown, isLoaded, type ListState } from './list/state.js'
import {
  applyLeft,
  mergeList,
  readIndexed,
  readMatching,
  readState,
  type ListContext,
  type MergedEntry,
} from './list/store.js'
import { ProfileStore, type ProfileRow } from './profiles/store.js'
import {
  expireBefore,
  forgetBefore,
  onDeleted,
  preloadFor,
  putMessage,
  refreshConversation,
  withStoredMessages,
} from './message-store.js'
import { markMigrated, migrateStore } from './migration/store.js'
import { unreadableRanges } from './receipts.js'
import {
  keepEarlyChange,
  pruneEarlyChanges,
  RecentChanges,
  withEarlyChanges,
} from './recent-changes.js'
import {
  CACHED_FILE_BYTES_MAX,
  countMentions,
  isBetweenOthers,
  isChannelHead,
  toStoredMessage,
  hasDiverged,
  isControl,
  isStaleAfterRewrite,
  newConversation,
  isUnread,
  renumber,
  resetConversation,
  withChange,
  withCleared,
  withHead,
  withKind,
  withListed,
  withMessage,
  withOwnPeer,
  withPendingPins,
  withPinChange,
  withRead,
  type Change,
  type Head,
  type Conversation,
  type Message,
  type OutgoingFile,
  type OutgoingMessage,
  type Upload,
  type MessageOp,
  type SeqRange,
  withRole,
  mayChange,
} from './records.js'
import { toRelation } from './relations.js'
import type { ClientStorage } from './storage/storage.js'
import {
  between,
  cacheKey,
  CHUNK_ROWS,
  draftKey,
  messageChunk,
  numbered,
  openTables,
  type MetaLists,
  type RunTransaction,
  type Session,
  type StoreUpdate,
  type Tables,
} from './tables.js'
import type { ConversationFilter, Group, Role, Policies, UnreadTotal } from './types.js'
import { encodeBody } from './wire.js'

export type { Session, StoreUpdate } from './tables.js'

/** The newest `limit` conversations that match `filter`. */
interface ListQuery {
  filter: ConversationFilter
  limit: number
}

interface Outbox {
  messages: OutgoingMessage[]
  ops: MessageOp[]
}

/** Changes that are shown as lines between messages. */
const TIMELINE_CHANGE_KINDS = new Set(['renamed', 'role', 'added', 'removed', 'retention'])
/** A group's list entry has `otherMembers` only if the group has at most this many members. */
const SMALL_GROUP_MEMBERS_MAX = 4
/** Capacity of the offline file cache; the oldest file is evicted first. */
const FILES_MAX = 200
/**
 * How many groups with a retention period are read. Only those with the shortest periods are
 * needed, because they determine how often the device looks for expired messages.
 */
const EXPIRING_MAX = 100
/**
 * When the read cursor advances, the store lowers the unread count by examining the newly read
 * messages one by one. It examines at most this many. If there are more, the conversation's entry
 * in the list from the cluster corrects the count.
 */
const COUNTED_MAX = 1_000
/**
 * The most changes to a group, such as renames, that a timeline shows. A limit is needed because
 * any user can rename a group any number of times.
 */
const TIMELINE_CHANGES_MAX = 1_000
/** Maps the numeric `role` of a change to its name. */
const ROLES: Record<number, Role> = { 1: 'member', 2: 'admin', 3: 'owner' }

export class Store {
  readonly #run: RunTransaction = (mode, body) =>
    this.storage.transaction(mode, (tx) => body(openTables(tx)))
  readonly #recent = new RecentChanges()
  readonly backup = new BackupStore(this.#run)
  readonly keys = new KeyStore(this.#run)
  readonly profiles = new ProfileStore(this.#run)

  constructor(private readonly storage: ClientStorage) {}

  close(): void {
    this.storage.close()
  }

  /** Converts what an earlier release has stored. Call it before anything else. */
  upgrade(): Promise<void> {
    return migrateStore(this.storage)
  }

  session(): Promise<Session | undefined> {
    return this.#run('read', (tx) => tx.meta.get('session'))
  }
  async resumeToken(): Promise<string> {
    return (await this.#run('read', (tx) => tx.meta.get('resume'))) ?? ''
  }
  saveSession(session: Session): Promise<void> {
    return this.#run('write', (tx) => tx.meta.put('session', session))
  }

  /**
   * Returns the installation id, a random id that lasts until the user signs out. It keeps the
   * user's other devices from impersonating this one.
   *
   * In every runtime that can hold encryption keys, the id comes from a secure random source.
   */
  installationId(): Promise<string> {
    return this.#run('write', async (tx) => {
      const id = (await tx.meta.get('installation')) ?? toHex(nonSecretRandomBytes(16))
      await tx.meta.put('installation', id)
      return id
    })
  }

  /**
   * Starts a session. If the stored data belongs to the same user, it is kept and the new session
   * takes over the outbox. Another user's data is erased.
   */
  signIn(session: Session): Promise<void> {
    return this.#run('durable', async (tx) => {
      const installation = await tx.meta.get('installation')
      if ((await tx.meta.get('owner')) === session.user) await adoptOutbox(tx)
      else {
        await tx.clear()
        await markMigrated(tx)
      }
      // A new session is a new device, and the cluster reports no list changes from before a device
      // existed. Clear the list's token, so that the list is loaded again. The new device also has
      // yet to join the encrypted conversations.
      const list = await tx.meta.get('list')
      if (list) await tx.meta.put('list', { ...list, token: '' })
      await adoptKeys(tx)
      if (installation) await tx.meta.put('installation', installation)
      await Promise.all([
        tx.meta.put('session', session),
        tx.meta.put('owner', session.user),
        tx.meta.delete('resume'),
        tx.meta.delete('encryptedScan'),
      ])
    })
  }

  /** Returns the user whose data is stored, signed in or not. */
  owner(): Promise<string | undefined> {
    return this.#run('read', (tx) => tx.meta.get('owner'))
  }

  /** Removes an ended session, but keeps the data for the same user's next sign-in. */
  clearSession(): Promise<void> {
    return this.#run('write', (tx) => tx.meta.delete('session'))
  }

  clear(): Promise<void> {
    return this.#run('durable', (tx) => tx.clear())
  }

  /**
   * Reads every stored conversation. This is costly, so code that runs often uses the index of
   * conversations instead.
   */
  conversations(): Promise<Conversation[]> {
    return this.#run('read', (tx) => tx.conversations.getAll())
  }
  conversation(id: ConversationId): Promise<Conversation | undefined> {
    return this.#run('read', (tx) => tx.conversations.get(id))
  }

  /** Returns those of the conversations that are stored. */
  async someConversations(ids: Iterable<ConversationId>): Promise<Conversation[]> {
    const unique = [...new Set(ids)]
    if (unique.length === 0) return []
    const rows = await this.#run('read', (tx) => Promise.all(unique.map(tx.conversations.get)))
    return rows.filter((row) => row !== undefined)
  }

  listState(): Promise<ListState> {
    return this.#run('read', readState)
  }

  /**
   * Reads everything that a window on the conversation list shows, in one transaction.
   *
   * The returned `rows` go back as far as the filter's cursor, or as far as the time `since` if
   * that is earlier.
   */
  listWindow({ filter, limit, since, pinned }: ListQuery & { since: number; pinned?: ListQuery }) {
    return this.#run('read', async (tx) => {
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
    return this.#run('read', (tx) => readMatching(tx, { unread: true }, 0))
  }

  /** Returns the groups with the shortest retention periods. */
  expiringGroups(): Promise<Conversation[]> {
    return this.#run('read', (tx) => readIndexed(tx, [EXPIRING], EXPIRING_MAX))
  }

  /** Returns the conversations in which the user has read more than the cluster is known to have stored. */
  unconfirmedReads(): Promise<Conversation[]> {
    return this.#run('read', (tx) => readIndexed(tx, [UNCONFIRMED]))
  }

  /**
   * Returns the unread total that the cluster last reported, plus the mentions in encrypted
   * messages, which the cluster cannot count.
   */
  unreadTotal(): Promise<UnreadTotal | undefined> {
    return this.#run('read', async (tx) => {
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
    return this.#run('write', async (tx) => {
      if ((await tx.meta.get('owner')) === me && !isStale()) await tx.meta.put('unreadTotal', total)
    })
  }

  policies(): Promise<Policies | undefined> {
    return this.#run('read', (tx) => tx.meta.get('policies'))
  }
  /**
   * Stores the cluster's policies. The capabilities in each list entry depend on them, so a change
   * of the policies makes the stored entries out of date.
   */
  savePolicies(me: string, policies: Policies): Promise<void> {
    return this.#run('write', async (tx) => {
      if ((await tx.meta.get('owner')) !== me) return
      const [old, list] = await Promise.all([tx.meta.get('policies'), tx.meta.get('list')])
      await tx.meta.put('policies', policies)
      if (old && list && JSON.stringify(old) !== JSON.stringify(policies))
        await tx.meta.put('list', { ...list, generation: list.generation + 1 })
    })
  }

  /**
   * Returns the list position (`after`) at which the scan for encrypted conversations continues, or
   * null if the scan has finished.
   */
  async encryptedScan(): Promise<string | null> {
    const after = await this.#run('read', (tx) => tx.meta.get('encryptedScan'))
    return after === undefined ? '' : after
  }
  saveEncryptedScan(me: string, after: string | null, isStale: () => boolean): Promise<void> {
    return this.#run('write', async (tx) => {
      if ((await tx.meta.get('owner')) === me && !isStale())
        await tx.meta.put('encryptedScan', after)
    })
  }

  /** Returns the newest `limit` stored messages below sequence number `before`, ascending. */
  latestMessages(id: ConversationId, limit: number, before = Infinity): Promise<Message[]> {
    return this.#run('read', (tx) => tx.messages.getAll(between(id, 0, before), limit))
  }

  /**
   * Reads everything that a timeline shows, in one transaction. Messages in the ranges `skipped`,
   * which must be in ascending order, are left out.
   */
  window(
    id: ConversationId,
    before: number,
    limitFor: (row: Conversation | undefined) => number,
    skipped: SeqRange[] = [],
  ) {
    return this.#run('read', async (tx) => {
      const row = await tx.conversations.get(id)
      const [messages, changes, outbox, list] = await Promise.all([
        newestMessages(tx, id, Math.min(before, (row?.last ?? 0) + 1), limitFor(row), skipped),
        tx.changes.getAll(between(id, 0, Infinity), TIMELINE_CHANGES_MAX),
        readOutbox(tx),
        readState(tx),
      ])
      const threads = await tx.threads.getAll(between(id, messages[0]?.seq ?? Infinity, before))
      return { row, messages, threads, changes, outbox, ...entryStatus(list, id, row) }
    })
  }

  /** Reads all that the view of a thread shows, in one transaction. */
  thread(id: ConversationId, root: number) {
    return this.#run('read', async (tx) => {
      const [row, rootMessage, indexed, outbox, list] = await Promise.all([
        tx.conversations.get(id),
        tx.messages.get(numbered(id, root)),
        tx.threads.get(numbered(id, root)),
        readOutbox(tx),
        readState(tx),
      ])
      const replies = await Promise.all(
        indexed?.replies.map((seq) => tx.messages.get(numbered(id, seq))) ?? [],
      )
      return {
        rootMessage,
        replies: replies.filter((reply) => reply !== undefined),
        outbox,
        ...entryStatus(list, id, row),
      }
    })
  }

  /** Reads the newest `limit` pinned messages, newest first. `message` is undefined if it is not stored. */
  pins(id: ConversationId, limit: number) {
    return this.#run('read', async (tx) => {
      const [row, outbox, list] = await Promise.all([
        tx.conversations.get(id),
        readOutbox(tx),
        readState(tx),
      ])
      const seqs = (row && withPendingPins(row, outbox.ops).pins) ?? []
      const visible = seqs.filter((seq) => seq >= row!.first && !row!.left)
      const pins = await Promise.all(
        visible
          .toReversed()
          .slice(0, limit)
          .map(async (seq) => ({ seq, message: await tx.messages.get(numbered(id, seq)) })),
      )
      return { pins, count: visible.length, outbox, ...entryStatus(list, id, row) }
    })
  }

  /**
   * Returns the oldest range of consecutive missing messages whose seqs are at least `from` and
   * below `before`. If the range is long, returns only its first part.
   */
  async firstGap(id: ConversationId, from: number, before: number): Promise<SeqRange | undefined> {
    for (let first = from; first < before;) {
      const end = Math.min(before, first + CHUNK_ROWS)
      for (const { seq } of await this.#run('read', (tx) =>
        tx.messages.getAll(between(id, first, end)),
      )) {
        if (seq > first) return { first, last: seq - 1 }
        first += 1
      }
      if (first < end) return { first, last: end - 1 }
    }
    return undefined
  }

  /**
   * Frees memory by dropping the messages before `seq`. Does nothing if the storage is persistent.
   */
  async evict(id: ConversationId, seq: number): Promise<void> {
    if (this.storage.persistent) return
    await this.#run('write', async (tx) => {
      const [row, backup] = await Promise.all([tx.conversations.get(id), activeBackup(tx)])
      // In an encrypted conversation, keep every message after the last read position that the
      // cluster has acknowledged. If one of them were dropped, the next read confirmation would
      // report it as unreadable.
      const first = row?.encrypted ? Math.min(seq, (row.acknowledgedRead ?? 0) + 1) : seq
      if (first <= 1) return
      await forgetBefore(tx, id, first)
      if (!backup?.pending && !backup?.backlogBefore)
        await tx.plaintexts.delete(between(id, 0, first))
    })
  }

  /** Returns a bounded number of stored messages below `before`, newest first; empty at the end. */
  messageChunk(id: ConversationId, before: number): Promise<Message[]> {
    return this.#run('read', (tx) => messageChunk(tx, id, 0, before))
  }

  /**
   * Returns the ranges of messages that this device could not decrypt. A read confirmation up to
   * `seq` must exclude them.
   */
  unreadable(id: ConversationId, seq: number, me: string): Promise<SeqRange[]> {
    return this.#run('read', (tx) => unreadableRanges(tx, id, seq, me))
  }

  /**
   * Marks a conversation for encryption, so that nothing queued from now on is sent as plaintext.
   * Returns true if it was not marked before.
   */
  requestEncryption(id: ConversationId, peer: Peer): Promise<boolean> {
    return this.#run('durable', async (tx) => {
      const old = await tx.conversations.get(id)
      await requestEncryption(tx, id, peer)
      return !old?.encrypted && !old?.encryptionRequested
    })
  }

  /**
   * Withdraws a request for encryption. The messages that were waiting for encryption fail with
   * `problem`. Throws if the conversation has already been encrypted.
   */
  cancelEncryption(id: ConversationId, problem: Problem): Promise<StoreUpdate[]> {
    return this.#run('durable', async (tx) => {
      const [row, keys] = await Promise.all([tx.conversations.get(id), tx.keys.get(id)])
      if (row?.encrypted || keys?.state === 'outside' || keys?.state === 'joined')
        throw new SynodError(ALREADY_ENCRYPTED)
      if (!row?.encryptionRequested) return []
      const unsent = (await readOutbox(tx)).messages.filter(
        ({ conversation, tried, failed }) => conversation === id && !tried && !failed,
      )
      for (const message of unsent)
        await applyFailed(tx, { type: 'failed', id: message.id, problem })
      const first = unsent.find(({ order }) => order > 0)
      if (first) await renumberOutbox(tx, id, first.order)
      await updateConversation(tx, id, (old) => ({
        ...old,
        ...NO_OUTCOME,
        encryptionRequested: false,
        endedEncryptionRequests: (old.endedEncryptionRequests ?? 0) + 1,
      }))
      await putEncryptionRequest(tx, { id, peer: row.peer, isCancelled: true })
      return tx.updates
    })
  }

  /** Returns all queued messages and operations, in the order they were queued. */
  outbox(): Promise<Outbox> {
    return this.#run('read', readOutbox)
  }

  /**
   * Adds a message to the outbox and assigns its order number. The message is stored durably when
   * this resolves.
   *
   * If the same message is already pending, this has no effect. If it has failed, it is replaced.
   * `check` may throw to refuse the message.
   */
  enqueue(
    draft: Omit<OutgoingMessage, 'order' | 'place' | 'tried'>,
    { keepDraft = false, check = (_row: Conversation) => {} } = {},
  ): Promise<void> {
    return this.#run('durable', async (tx) => {
      const pending = await tx.outbox.get(draft.id)
      if (pending && !pending.failed) {
        if (pending.conversation === draft.conversation && pending.text === draft.text) return
        throw invalid('messageId', 'is the id of another pending message')
      }
      const row =
        (await tx.conversations.get(draft.conversation)) ??
        newConversation(draft.conversation, draft.peer)
      check(row)
      if (row.encrypted) requireEncryptionSupport() // It would wait for keys forever.
      await tx.outbox.put({
        ...draft,
        order: row.nextOrder,
        place: await nextPosition(tx),
        tried: false,
      })
      await tx.conversations.put({
        ...row,
        nextOrder: row.nextOrder + 1,
        at: Math.max(row.at, draft.at),
        ...(!keepDraft && { draft: '', draftFiles: undefined, draftReplyTo: undefined }),
        ...(row.hidden && { hidden: false }),
      })
      if (!keepDraft && row.draftFiles) await tx.meta.delete(draftKey(row.id))
    })
  }

  /** Queues an operation. In an encrypted conversation, an edit or a reaction is queued as a message. */
  enqueueOp(op: Omit<MessageOp, 'place'>): Promise<void> {
    return this.#run('durable', async (tx) => {
      const [row, target] = await Promise.all([
        tx.conversations.get(op.conversation),
        tx.messages.get(numbered(op.conversation, op.seq)),
      ])
      const isEncrypted = row?.encrypted || row?.encryptionRequested || target?.encryption
      if (row && isEncrypted && (op.kind === 'edit' || op.kind === 'react'))
        await enqueueRelation(tx, row, op)
      else await tx.operations.put({ ...op, place: await nextPosition(tx) })
    })
  }

  /**
   * Moves a refused message to the end of the outbox, to be sent again. The cluster definitely did
   * not store it, so its id can be reused.
   */
  retry(id: string): Promise<void> {
    return this.#run('durable', async (tx) => {
      const message = await tx.outbox.get(id)
      const row = message && (await tx.conversations.get(message.conversation))
      if (!message?.failed || !row) return
      const { failed: _, sealed: __, ...again } = message
      await tx.outbox.put({
        ...again,
        tried: false,
        order: row.nextOrder,
        place: await nextPosition(tx),
      })
      await tx.conversations.put({ ...row, nextOrder: row.nextOrder + 1 })
    })
  }

  /** Removes a message that was never sent or was refused. Returns whether it was removed. */
  discard(id: string): Promise<boolean> {
    return this.#run('durable', async (tx) => {
      const message = await tx.outbox.get(id)
      if (!message || (message.tried && !message.failed)) return false
      await tx.outbox.delete(id)
      if (!message.failed) await renumberOutbox(tx, message.conversation, message.order)
      return true
    })
  }

  /**
   * Removes the unsent encrypted edits and reactions whose target is deleted, expired or about to
   * be deleted.
   *
   * The cluster cannot read such a relation, so it cannot refuse it. Sending an edit would give the
   * members text that the user has deleted.
   */
  dropObsoleteRelations(): Promise<StoreUpdate[]> {
    return this.#run('write', async (tx) => {
      const { messages, ops } = await readOutbox(tx)
      // Go from the last message to the first. Removing a message renumbers the messages after it.
      // In this direction, a removal never changes the order number of a message that is still to
      // be visited.
      for (const { id, conversation, order, relation, tried } of messages.toReversed()) {
        if (!relation || tried) continue
        const isObsolete =
          ops.some(
            (op) =>
              op.kind === 'delete' && op.conversation === conversation && op.seq === relation.seq,
          ) ||
          (await tx.messages.get(numbered(conversation, relation.seq)))?.deleted ||
          relation.seq < ((await tx.conversations.get(conversation))?.first ?? 1)
        if (!isObsolete) continue
        await tx.outbox.delete(id)
        if (order > 0) await renumberOutbox(tx, conversation, order)
        tx.updates.push({
          type: 'settled',
          event: { id, problem: TARGET_DELETED, isOperation: true },
        })
      }
      return tx.updates
    })
  }

  /**
   * @internal Records locally what this device did to a conversation, before the cluster's list
   * shows it.
   */
  update(
    id: ConversationId,
    fields: Pick<Partial<Conversation>, 'left' | 'memberCount' | 'retention' | 'role' | 'roleAsOf'>,
  ): Promise<void> {
    return this.#run('write', (tx) => updateConversation(tx, id, (old) => ({ ...old, ...fields })))
  }

  /** Applies an edit of a list entry, and queues it for the cluster. Durable on return. */
  queueEdit(edit: EntryEdit): Promise<void> {
    return this.#run('durable', (tx) => queueEdit(tx, edit))
  }
  /**
   * Queues the removal of a conversation's unread mark, and returns whether it had one.
   *
   * A read confirmation would also remove the mark, but none is sent if the user only rereads
   * messages. The removal therefore needs a request of its own.
   */
  removeUnreadMark(conversation: ConversationId): Promise<boolean> {
    return this.#run('write', async (tx) => {
      if (!(await tx.conversations.get(conversation))?.markedUnread) return false
      await queueEdit(tx, { id: generateId(), conversation, kind: 'markedUnread', value: false })
      return true
    })
  }
  entryEdits(): Promise<EntryEdit[]> {
    return this.#run('read', readEdits)
  }
  completeEdit(id: string, problem: Problem | undefined): Promise<StoreUpdate[]> {
    return this.#run('write', async (tx) => {
      await completeEdit(tx, id, problem)
      return tx.updates
    })
  }

  /** Records a group that this device created, before the cluster's list shows it. */
  addGroup(row: Conversation): Promise<void> {
    return this.#run('write', async (tx) =>
      tx.conversations.put(withListed((await tx.conversations.get(row.id)) ?? row, row)),
    )
  }

  /**
   * Records this user's role, which was fetched after the change numbered `asOf`, unless a newer
   * role is already known.
   */
  saveRole(
    id: ConversationId,
    {
      role,
      name,
      memberCount,
      posting,
      capabilities,
    }: Pick<Group, 'role' | 'name' | 'memberCount' | 'posting' | 'capabilities'>,
    asOf: number,
  ): Promise<void> {
    return this.#run('write', (tx) =>
      updateConversation(tx, id, (stored) => {
        const old = withKind(stored, stored.kind, posting)
        if (asOf < (old.roleAsOf ?? 0)) return old
        // If the channel's list entry has not arrived yet, the channel is only known from its head,
        // which has no title or member count. In that case, fill those in too.
        return {
          ...withRole(old, role, asOf, capabilities),
          ...(!old.listed && { title: name || old.title, memberCount }),
        }
      }),
    )
  }

  async list<Name extends keyof MetaLists>(name: Name): Promise<MetaLists[Name]> {
    return (await this.#run('read', (tx) => tx.meta.get(name))) ?? []
  }

  /**
   * Updates one of the short lists in the table `meta`. Does nothing once the user's data has been
   * erased, so that a late response stores nothing.
   */
  updateList<Name extends keyof MetaLists>(
    name: Name,
    modify: (old: MetaLists[Name]) => MetaLists[Name],
  ): Promise<void> {
    return this.#run('write', async (tx) => {
      if (await tx.meta.get('owner'))
        await tx.meta.put<keyof MetaLists>(name, modify((await tx.meta.get(name)) ?? []))
    })
  }

  /** Replaces those parts of a draft that are given. */
  saveDraft(
    id: ConversationId,
    peer: Peer,
    {
      text,
      replyTo,
      files,
    }: {
      text?: string | undefined
      replyTo?: number | undefined
      files?: OutgoingFile[] | undefined
    },
  ): Promise<void> {
    return this.#run('write', async (tx) => {
      const old = (await tx.conversations.get(id)) ?? newConversation(id, peer)
      if (files?.length) await tx.meta.put(draftKey(id), files)
      else if (files && old.draftFiles) await tx.meta.delete(draftKey(id))
      const row = {
        ...old,
        draft: text ?? old.draft,
        draftReplyTo: (replyTo ?? old.draftReplyTo) || undefined,
        draftFiles: (files?.length ?? old.draftFiles) || undefined,
      }
      const fields = ['draft', 'draftReplyTo', 'draftFiles'] as const
      if (fields.some((field) => row[field] !== old[field])) await tx.conversations.put(row)
    })
  }

  draft(id: ConversationId): Promise<{ text: string; replyTo: number; files: OutgoingFile[] }> {
    return this.#run('read', async (tx) => {
      const [row, files = []] = await Promise.all([
        tx.conversations.get(id),
        tx.meta.get(draftKey(id)),
      ])
      return { text: row?.draft ?? '', replyTo: row?.draftReplyTo ?? 0, files }
    })
  }

  /** Saves the state of an attachment upload, so that any tab can resume it. */
  saveUploadState(id: string, at: number, upload: Upload): Promise<void> {
    return this.#run('write', (tx) =>
      updateOutgoing(tx, id, (old) => ({
        ...old,
        files: old.files.map((file, other) => (other === at ? { ...file, upload } : file)),
      })),
    )
  }

  /**
   * Records an uploaded attachment's URI and, if the file is small, moves its bytes to the file
   * cache.
   */
  finishUpload(id: string, at: number, uri: string): Promise<void> {
    return this.#run('durable', async (tx) => {
      const message = await tx.outbox.get(id)
      const file = message?.files[at]
      if (!message || !file) return
      const { blob, upload: _, ...metadata } = file
      if (blob && blob.size <= CACHED_FILE_BYTES_MAX && !this.storage.skipsFileCache)
        await cacheFile(tx, uri, blob, message.at)
      message.files[at] = { ...metadata, uri }
      await tx.outbox.put(message)
    })
  }

  async file(uri: string): Promise<Blob | undefined> {
    return (await this.#run('read', (tx) => tx.files.get(cacheKey(uri))))?.blob
  }

  cacheFile(uri: string, blob: Blob, at: number): Promise<void> {
    return this.#run('write', async (tx) => {
      if (!this.storage.skipsFileCache && (await tx.meta.get('owner')))
        await cacheFile(tx, uri, blob, at)
    })
  }

  /** Merges entries of the cluster's conversation list, and the profiles that came with them. For `isStale`, see `record`. */
  mergeList(
    entries: Conversation[],
    { profiles = [], ...context }: ListContext & { profiles?: ProfileRow[] } = {},
    isStale = () => false,
  ): Promise<{ updates: StoreUpdate[]; merged: MergedEntry[] }> {
    return this.#run('write', async (tx) => {
      const me = await tx.meta.get('owner')
      if (!me || isStale()) return { updates: [], merged: [] }
      const listed = entries.map((entry) => this.#recent.applyToListed(entry))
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

  /**
   * Applies a batch of records atomically. Returns the resulting updates, and the conversations
   * whose history was found to be rewritten.
   *
   * It does nothing if `isStale` returns true when the transaction runs. The check is needed
   * because in a frozen tab the transaction can run long after the call, and another tab may have
   * advanced the encryption keys by then.
   */
  record(
    entries: StoreRecord[],
    me: string,
    device: string,
    isStale = () => false,
  ): Promise<{ updates: StoreUpdate[]; rewritten: ConversationId[] }> {
    // Write a refusal durably. If a power loss undid it, the refused message would be sent again,
    // after messages that were queued later.
    return this.#run(
      entries.some((entry) => entry.type === 'failed') ? 'durable' : 'write',
      async (tx) => {
        if ((await tx.meta.get('owner')) !== me || isStale()) return { updates: [], rewritten: [] }
        const rewritten = new Set<ConversationId>()
        for (const entry of entries)
          await applyRecord(tx, entry, me, device, rewritten, this.#recent)
        if (entries.some(({ type }) => type === 'stored' || type === 'failed'))
          await pruneEarlyChanges(tx)
        for (const id of rewritten) {
          this.#recent.forget(id)
          await markRewritten(tx, id)
        }
        return { updates: tx.updates, rewritten: [...rewritten] }
      },
    )
  }
}

function entryStatus(list: ListState, id: ConversationId, row: Conversation | undefined) {
  return { isCurrent: isCurrent(list, id, row), isKnown: isKnown(list, id, row) }
}

async function cacheFile(tx: Tables, uri: string, blob: Blob, at: number): Promise<void> {
  await tx.files.put({ uri: cacheKey(uri), blob, at })
  for (const old of (await tx.files.getAll()).sort((a, b) => b.at - a.at).slice(FILES_MAX))
    await tx.files.delete(old.uri)
}

async function requestEncryption(tx: Tables, id: ConversationId, peer: Peer): Promise<void> {
  const row = (await tx.conversations.get(id)) ?? newConversation(id, peer)
  await tx.conversations.put({ ...row, ...NO_OUTCOME, encryptionRequested: true })
  await putEncryptionRequest(tx, { id, peer })
}

async function putEncryptionRequest(tx: Tables, request: EncryptionRequest): Promise<void> {
  const requests = (await tx.meta.get('encryptionRequests')) ?? []
  await tx.meta.put('encryptionRequests', [
    ...requests.filter(({ id }) => id !== request.id),
    { ...request, attempt: generateId() },
  ])
}

/** Returns the newest `limit` messages below `before` that are not in the ascending ranges `skipped`. */
async function newestMessages(
  tx: Tables,
  id: ConversationId,
  before: number,
  limit: number,
  skipped: SeqRange[],
): Promise<Message[]> {
  const found: Message[] = []
  for (const { first, last } of [{ first: 0, last: -1 }, ...skipped].reverse()) {
    if (last + 1 < before && found.length < limit)
      found.unshift(...(await newestBetween(tx, id, last + 1, before, limit - found.length)))
    before = Math.min(before, first)
  }
  return found
}

/**
 * Returns the newest messages of a range. It uses a storage cursor only if it has to cross a gap in
 * the stored messages, because a cursor needs one request for each message.
 */
async function newestBetween(
  tx: Tables,
  id: ConversationId,
  first: number,
  before: number,
  limit: number,
): Promise<Message[]> {
  const from = Math.max(first, before - limit)
  const newest = await tx.messages.getAll(between(id, from, before))
  return newest.length < limit && first < from
    ? [...(await tx.messages.getAll(between(id, first, from), limit - newest.length)), ...newest]
    : newest
}

async function readOutbox(tx: Tables): Promise<Outbox> {
  const [messages, ops] = await Promise.all([tx.outbox.getAll(), tx.operations.getAll()])
  const byPlace = (a: { place: number }, b: { place: number }) => a.place - b.place
  return { messages: messages.sort(byPlace), ops: ops.sort(byPlace) }
}

async function nextPosition(tx: Tables): Promise<number> {
  const place = ((await tx.meta.get('place')) ?? 0) + 1
  await tx.meta.put('place', place)
  return place
}

async function applyRecord(
  tx: Tables,
  entry: StoreRecord,
  me: string,
  device: string,
  rewritten: Set<ConversationId>,
  recent: RecentChanges,
): Promise<void> {
  switch (entry.type) {
    case 'messages':
      return applyMessages(tx, entry, me, device, rewritten)
    case 'changes':
      for (const change of entry.changes) await applyChange(tx, change, me, recent)
      return
    case 'heads':
      for (const head of entry.heads) await applyHead(tx, head, entry.at)
      return
    case 'listFlags':
    case 'entryChanged':
      return applyEntryFrame(tx, entry)
    case 'stored':
      return applyStored(tx, entry, me, rewritten)
    case 'tried':
      return updateOutgoing(tx, entry.id, (old) => ({ ...old, tried: true }))
    case 'failed':
      return applyFailed(tx, entry)
    case 'unnumbered':
      return updateOutgoing(tx, entry.id, (old) => ({ ...old, order: 0 }))
    case 'encrypted':
      return updateOutgoing(tx, entry.id, (old) => ({ ...old, sealed: entry.sealed }))
    case 'ciphertextRefused':
      return updateOutgoing(tx, entry.id, ({ sealed: _, ...old }) => ({ ...old, tried: false }))
    case 'keys':
      return applyKeys(tx, me, entry.update)
    case 'renumber':
      return renumberOutbox(tx, entry.conversation, entry.next)
    case 'opCompleted':
      return applyOpCompleted(tx, entry)
    case 'resume':
      return tx.meta.put('resume', entry.token)
    case 'read':
      return applyRead(tx, entry, me)
    case 'left':
      return applyLeft(tx, entry.conversation)
    case 'status':
      return applyStatus(tx, entry)
  }
}

/**
 * Applies a frame that reports what the user has done to their list entry, on this or another
 * device.
 */
async function applyEntryFrame(
  tx: Tables,
  entry: Extract<StoreRecord, { type: 'listFlags' | 'entryChanged' }>,
): Promise<void> {
  let row = await tx.conversations.get(entry.conversation)
  if (!row) return
  if (entry.type === 'listFlags') row = { ...row, ...entry.flags }
  else {
    const { markedUnread, clearedUpTo } = entry
    if (clearedUpTo !== undefined && clearedUpTo >= (row.clearedUpTo ?? 0)) {
      if (clearedUpTo !== row.clearedUpTo) await deleteUpTo(tx, row.id, clearedUpTo)
      // Call `withCleared` even if this device already knew that the user had cleared the history.
      // A cleared conversation may have stayed in the list only because it was marked as unread. If
      // that mark has now been removed, the conversation must be hidden again.
      row = withCleared(row, clearedUpTo)
    }
    row = { ...row, markedUnread }
  }
  await tx.conversations.put(await withQueuedEdits(tx, row))
}

/**
 * Applies a head, which is the latest seq that a node sends instead of a backlog, to its
 * conversation.
 *
 * A channel's head can also skip changes, and those may have edited or deleted any stored message.
 * In that case all stored messages of the channel are discarded, to be fetched again. The outbox is
 * not affected.
 */
async function applyHead(tx: Tables, head: Head, now: number): Promise<void> {
  const old = await tx.conversations.get(head.conversation)
  let row = old
  if (isChannelHead(head)) {
    if (head.lastChange !== old?.changes) await forgetBefore(tx, head.conversation, Infinity)
    row ??= newConversation(head.conversation, group(head.group))
  }
  if (!row) return // Only its entry names the peer.
  const conversation = withHead(row, head, now)
  await tx.conversations.put(conversation)
  if (!old || old.left)
    tx.updates.push({ type: 'conversation', event: { type: 'added', conversation } })
}

async function applyFailed(
  tx: Tables,
  { id, problem }: Extract<StoreRecord, { type: 'failed' }>,
): Promise<void> {
  const message = await tx.outbox.get(id)
  tx.updates.push({
    type: 'settled',
    event: { id, problem, ...(message?.relation && { isOperation: true }) },
  })
  if (!message) return
  if (message.relation) return tx.outbox.delete(id) // Like any refused operation, it is not kept for a retry.
  await tx.outbox.put({ ...message, failed: problem })
  // The cluster did not allow the user to post, so the stored role may be out of date. Forget the
  // role.
  //
  // A stored role can become outdated when the user leaves and joins again. That resets the role,
  // and no change is delivered to say so.
  if (problem.code === 'posting_not_allowed')
    await updateConversation(tx, message.conversation, (old) => ({
      ...old,
      canPost: false,
      capabilities: undefined,
      role: undefined,
      roleAsOf: undefined,
    }))
}

async function applyStatus(
  tx: Tables,
  entry: Extract<StoreRecord, { type: 'status' }>,
): Promise<void> {
  const row = await tx.conversations.get(entry.conversation)
  if (!row) return
  const delivered = Math.max(row.deliveredToAll, entry.delivered)
  const read = Math.max(row.readByAll, entry.read)
  // The unreadable ranges are only valid together with the read cursor that they came with. If this
  // status is older than the stored cursor, ignore its ranges.
  const unreadable = entry.read === read ? entry.unreadable : (row.unreadable ?? [])
  if (
    delivered === row.deliveredToAll &&
    read === row.readByAll &&
    JSON.stringify(unreadable) === JSON.stringify(row.unreadable ?? [])
  )
    return
  await tx.conversations.put({ ...row, deliveredToAll: delivered, readByAll: read, unreadable })
  tx.updates.push({ type: 'receipt', event: { conversation: row.id, delivered, read, unreadable } })
}

async function applyRead(
  tx: Tables,
  { conversation, seq, acknowledged }: Extract<StoreRecord, { type: 'read' }>,
  me: string,
): Promise<void> {
  const old = await tx.conversations.get(conversation)
  if (!old) return
  // If the read cursor stops before the last message, the new unread count cannot be computed from
  // seqs alone. The user's own messages and deleted messages do not count as unread. So examine the
  // messages that the cursor has just passed, and count the ones that were unread.
  const isPartial = old.read < seq && seq < old.last
  const passed = isPartial
    ? await tx.messages.getAll(
        between(conversation, Math.max(old.read, seq - COUNTED_MAX) + 1, seq + 1),
      )
    : []
  const unread = passed.filter((message) => isUnread(old, message, me))
  const isInexact = isPartial && passed.length < seq - Math.max(old.read, old.first - 1)
  const row = {
    ...withRead(old, seq, unread.length, countMentions(unread, me)),
    ...(isInexact && acknowledged && { generation: undefined }),
    ...(acknowledged && { acknowledgedRead: Math.max(old.acknowledgedRead ?? 0, seq) }),
  }
  await tx.conversations.put(
    row.encrypted && row.unread > 0 && row.read > old.read
      ? await withStoredMessages(tx, row, me)
      : row,
  )
}

/** Queues an edit or a reaction as an encrypted message. Throws if the other members would ignore it. */
async function enqueueRelation(
  tx: Tables,
  row: Conversation,
  op: Omit<MessageOp, 'place'>,
): Promise<void> {
  const relation = toRelation(
    op,
    await tx.messages.get(numbered(row.id, op.seq)),
    (await tx.meta.get('owner')) ?? '',
  )
  const message = {
    id: op.id,
    conversation: row.id,
    peer: row.peer,
    text: op.text,
    replyTo: 0,
    files: [],
    at: Date.now(),
    relation,
  }
  await tx.outbox.put({
    ...message,
    order: row.nextOrder,
    place: await nextPosition(tx),
    tried: false,
  })
  await tx.conversations.put({ ...row, nextOrder: row.nextOrder + 1 })
}

async function applyOpCompleted(
  tx: Tables,
  { id, problem }: Extract<StoreRecord, { type: 'opCompleted' }>,
): Promise<void> {
  const op = await tx.operations.get(id)
  await tx.operations.delete(id)
  const row = op && (await tx.conversations.get(op.conversation))
  if (row && problem?.code === 'encrypted_only') {
    // The conversation became encrypted while the operation was queued. Queue the operation again
    // as an encrypted message.
    try {
      return await enqueueRelation(tx, row, op)
    } catch (error) {
      if (!(error instanceof SynodError)) throw error
      problem = error.problem
    }
  }
  tx.updates.push({ type: 'settled', event: { id, problem, isOperation: true } })
}

async function updateConversation(
  tx: Tables,
  id: ConversationId,
  modify: (old: Conversation) => Conversation,
): Promise<void> {
  const row = await tx.conversations.get(id)
  if (row) await tx.conversations.put(modify(row))
}

async function updateOutgoing(
  tx: Tables,
  id: string,
  modify: (old: OutgoingMessage) => OutgoingMessage,
): Promise<void> {
  const message = await tx.outbox.get(id)
  if (message) await tx.outbox.put(modify(message))
}

async function applyMessages(
  tx: Tables,
  { messages, page }: Extract<StoreRecord, { type: 'messages' }>,
  me: string,
  device: string,
  rewritten: Set<ConversationId>,
): Promise<void> {
  // A history page includes every write that the cluster has acknowledged. So if it ends before the
  // last message that this device knows, the cluster has lost messages.
  if (page && page.last < page.before - 1) await discardHistory(tx, page.conversation, rewritten)
  // Drop any message that belongs to a direct conversation between two other users. If it were
  // stored, this user would see it as a second conversation with the message's sender.
  messages = messages.filter((message) => !isBetweenOthers(message, me))
  if (page?.changes) messages = await withOvertakingChanges(tx, messages, page.changes)
  messages = await applyBoundaries(tx, messages)
  const rows = new Map<string, Conversation>()
  /**
   * Conversations whose preview and unread count must be computed again from the stored messages,
   * because they may depend on a message other than the newest one.
   */
  const inexact = new Set<ConversationId>()
  for (const [at, message] of messages.entries()) {
    const id = message.conversation
    if (id !== messages[at - 1]?.conversation) {
      let end = at
      while (messages[end]?.conversation === id) end += 1
      await preloadFor(tx, id, messages.slice(at, end))
    }
    // Skip the messages that the user has deleted for themselves. In an encrypted conversation the
    // node still delivers them, because the MLS state needs every message.
    if (message.seq <= ((rows.get(id) ?? (await tx.conversations.get(id)))?.clearedUpTo ?? 0))
      continue
    let received = withOwnPeer(message, me)
    const copy = await tx.messages.get(numbered(id, message.seq))
    if (hasDiverged(copy, message)) {
      // `discardHistory` reads the conversation's cursors from the store, to record what they were
      // before the rewrite. Those cursors must include the earlier messages of this batch. So first
      // write the conversation's updated row, which so far exists only in `rows`.
      const pending = rows.get(id)
      if (pending) await tx.conversations.put(pending)
      await discardHistory(tx, id, rewritten)
      rows.delete(id)
    } else if (copy?.reactions.length && !page && !message.deleted && !message.encryption) {
      // A lagging replica may deliver the message again with outdated reactions, so keep the stored
      // ones. Later reactions arrive as changes.
      received = { ...received, reactions: copy.reactions }
    }
    const stored = await putMessage(tx, received)
    const old = rows.get(id) ?? (await tx.conversations.get(id))
    const row = withMessage(old ?? newConversation(id, stored.peer), stored, me)
    if (stored.encryption) row.encrypted = true
    rows.set(id, row)
    if (stored.relation || (stored.encryption && stored.seq <= (old?.last ?? 0))) inexact.add(id)
    if (!old) tx.updates.push({ type: 'conversation', event: { type: 'added', conversation: row } })
    // Decide whether to emit a `message` event. A message that was already stored may still be
    // arriving for the first time, because a list entry or a history page may have stored it. Only
    // the `announced` cursor shows whether it was delivered before.
    if (
      page ||
      message.seq <= (row.announced ?? 0) ||
      (message.sender === me && message.device === device)
    )
      continue
    row.announced = message.seq
    if (!isControl(stored) && !isStaleAfterRewrite(row, stored))
      tx.updates.push({ type: 'message', event: { message: stored, own: stored.sender === me } })
  }
  for (const row of rows.values())
    await tx.conversations.put(inexact.has(row.id) ? await withStoredMessages(tx, row, me) : row)
  if (!page) return
  await expireBefore(tx, page.conversation, page.expired + 1)
  // An empty page means that this user may not see any earlier message. A member who was removed
  // and added again may still have earlier messages stored. Drop those messages, because they lack
  // every edit and deletion that happened while the user was not a member.
  const last = (await tx.conversations.get(page.conversation))?.last ?? 0
  const first = Math.min(messages.length === 0 ? page.before : page.expired + 1, last + 1)
  if (messages.length === 0) await forgetBefore(tx, page.conversation, first)
  await updateConversation(tx, page.conversation, (old) => ({
    ...old,
    first: Math.max(old.first, first),
  }))
}

/**
 * Updates the messages of a history page with the edits, deletions and reactions that arrived while
 * the page was in flight.
 */
async function withOvertakingChanges(
  tx: Tables,
  messages: Message[],
  changes: Change[],
): Promise<Message[]> {
  const last = changes.at(-1)
  // If the conversation has already applied a later change than the last of `changes`, then
  // `changes` are redeliveries. The page already reflects them, and applying them again could only
  // undo later changes.
  if (!last || last.number < ((await tx.conversations.get(last.conversation))?.changes ?? 0))
    return messages
  return messages.map((message) =>
    changes.filter((change) => mayChange(change, message)).reduce(withChange, message),
  )
}

/**
 * Discards a conversation's stored history, so that it is fetched again. If the cluster's history
 * was rewritten, this keeps messages of the old and the new history from being mixed.
 */
async function discardHistory(
  tx: Tables,
  id: ConversationId,
  known: Set<ConversationId>,
): Promise<void> {
  known.add(id)
  const row = await tx.conversations.get(id)
  // Resetting the conversation below clears its `encrypted` flag, so request encryption again.
  // Otherwise a node could turn encryption off by claiming that it lost the history.
  if (row?.encrypted) await requestEncryption(tx, id, row.peer)
  // Keep the decrypted plaintexts. They supply the content of the messages that are in both the old
  // and the new history.
  await Promise.all([forgetBefore(tx, id, Infinity), tx.changes.delete(between(id, 0, Infinity))])
  await pruneEarlyChanges(tx, id)
  await updateConversation(tx, id, resetConversation)
}

async function applyChange(
  tx: Tables,
  change: Change,
  me: string,
  recent: RecentChanges,
): Promise<void> {
  const { conversation, what } = change
  const before = await tx.conversations.get(conversation)
  if (before && change.number <= before.changes) return // Redelivered after a late confirmation.
  recent.add(change)
  // If the fetched list entry already reflects this change, its pins are already up to date.
  const row =
    before && change.number > (before.listedChanges ?? 0) ? withPinChange(before, what) : before
  if (row && row !== before) await tx.conversations.put(row)
  if (what.kind === 'pinned') {
    if (row)
      tx.updates.push({
        type: 'conversation',
        event: { type: 'changed', conversation: row, change },
      })
  } else if ('seq' in what) {
    const old = await tx.messages.get(numbered(conversation, what.seq))
    if (old && !mayChange(change, old)) return advanceChanges(tx, change)
    if (!old) await keepEarlyChange(tx, change)
    // Ignore an edit or a reaction to a message that is not stored, if the conversation is
    // encrypted. Such a plaintext change is only valid for a message from before encryption began.
    // Without the message that cannot be checked, and the node may have forged the change.
    if (!old && row?.encrypted && what.kind !== 'deleted') return advanceChanges(tx, change)
    const now = old && withChange(old, change)
    const event = { conversation, seq: what.seq, by: change.by, message: now }
    if (what.kind === 'deleted' && !old?.relation) tx.updates.push({ type: 'deleted', event })
    else if (what.kind === 'reacted')
      tx.updates.push({ type: 'reaction', event: { ...event, reaction: what.text } })
    else if (what.kind === 'edited') {
      const text = what.text ?? (now === old ? undefined : now?.text)
      if (text !== undefined) tx.updates.push({ type: 'updated', event: { ...event, text } })
    }
    if (now && now !== old) {
      await tx.messages.put(now)
      await updateConversation(tx, conversation, (row) =>
        row.lastMessage?.seq === now.seq ? { ...row, lastMessage: now } : row,
      )
      if (row && isUnread(row, old, me)) {
        const added = countMentions([now], me) - countMentions([old], me)
        // Adjust the count of mentions. Skip that if the count came from a list entry that already
        // reflects this change. An encrypted conversation's count is computed on this device, so it
        // is always adjusted.
        if (added !== 0 && (row.encrypted || change.number > (row.listedChanges ?? 0)))
          await updateConversation(tx, conversation, (row) => ({
            ...row,
            mentions: Math.max(0, row.mentions + added),
          }))
      }
      if (row && now.deleted && isUnread(row, old, me)) {
        // An unread message was deleted, so lower the unread count by one. But the count may have
        // come from a list entry that already reflects the deletion. So do not go below the number
        // of unread messages in the store.
        //
        // That number is never used to raise the count, because some stored messages may be from
        // before this user joined. A large count is not checked against the stored messages at all.
        // The next list entry corrects it.
        const stored =
          row.unread > CHUNK_ROWS
            ? []
            : await tx.messages.getAll(
                between(conversation, Math.max(row.read, row.last - CHUNK_ROWS), Infinity),
              )
        const unread = Math.max(
          row.unread - 1,
          Math.min(row.unread, stored.filter((message) => isUnread(row, message, me)).length),
        )
        await updateConversation(tx, conversation, (row) => ({ ...row, unread }))
      }
    } else if (!old && row?.lastMessage?.seq === what.seq) {
      await tx.conversations.put({ ...row, lastMessage: withChange(row.lastMessage, change) }) // A channel's preview is not a stored message.
    }
    // If the changed message is not stored, only the cluster knows whether it was counted as
    // unread. So mark the list entry as out of date.
    const mayBeCounted = row && !old && what.kind !== 'reacted' && what.seq > row.read
    if (mayBeCounted && row.unread > 0 && change.number > (row.listedChanges ?? 0))
      await updateConversation(tx, conversation, (row) => ({ ...row, generation: undefined }))
    if (what.kind === 'deleted') await onDeleted(tx, { conversation, seq: what.seq }, old)
    if (old?.relation) await refreshConversation(tx, conversation, me)
  } else if (TIMELINE_CHANGE_KINDS.has(what.kind)) {
    await tx.changes.put(change)
    if (row) {
      const changed = withGroupChange(row, change, me)
      await tx.conversations.put(changed)
      tx.updates.push({
        type: 'conversation',
        event: { type: 'changed', conversation: changed, change },
      })
    }
  }
  await advanceChanges(tx, change)
}

function advanceChanges(tx: Tables, { conversation, number }: Change): Promise<void> {
  return updateConversation(tx, conversation, (row) => ({
    ...row,
    changes: Math.max(row.changes, number),
  }))
}

function withGroupChange(old: Conversation, { what, number }: Change, me: string): Conversation {
  if (what.kind === 'retention') return { ...old, retention: what.seconds || undefined }
  if (what.kind === 'role' && what.member === me)
    return withRole(old, ROLES[what.role] ?? 'member', number)
  if (number <= (old.listedChanges ?? 0)) return old // The fetched entry reflects it.
  if (what.kind === 'renamed')
    return { ...old, title: what.name || old.peer.name, unnamed: !what.name || undefined }
  if (what.kind !== 'added' && what.kind !== 'removed') return old
  const added = what.kind === 'added' ? what.members.length : -1
  const memberCount = Math.max(0, old.memberCount + added)
  // The list entry of a small group contains the names of its members, and the members have just
  // changed. Clear `generation` to mark the entry as out of date, so that it is fetched again when
  // it is next shown.
  const isSmall = Math.min(old.memberCount, memberCount) <= SMALL_GROUP_MEMBERS_MAX
  return { ...old, memberCount, ...(old.capabilities && isSmall && { generation: undefined }) }
}

async function applyStored(
  tx: Tables,
  entry: Extract<StoreRecord, { type: 'stored' }>,
  me: string,
  rewritten: Set<ConversationId>,
): Promise<void> {
  const sent = await tx.outbox.get(entry.id)
  if (!sent) return
  await tx.outbox.delete(entry.id)
  // This device may have received a copy of the message before this acknowledgement. It may also
  // have received changes to the message (such as reactions) without the message itself.
  const original = toStoredMessage(sent, me, entry.seq, entry.at)
  let copy = await tx.messages.get(numbered(sent.conversation, entry.seq))
  if (hasDiverged(copy, original)) {
    await discardHistory(tx, sent.conversation, rewritten)
    copy = undefined
  }
  // For a plaintext message, keep the reactions of the stored copy. For an encrypted message,
  // ignore them, because a node could have forged them. An encrypted message accepts only reactions
  // that are themselves encrypted (relations).
  const message =
    copy && !sent.sealed
      ? { ...original, reactions: copy.reactions }
      : await withEarlyChanges(tx, original)
  // In a channel, the node may have sent only the latest position (a head), and so skipped some
  // changes. If that head is at or after this message, a skipped change may have edited or deleted
  // the message. In that case, do not store this copy. A timeline fetches the message instead.
  const mayBeStale =
    entry.seq <= ((await tx.conversations.get(sent.conversation))?.skipped?.seq ?? 0)
  const stored = mayBeStale
    ? message
    : await putMessage(tx, { ...message, body: sent.sealed && encodeBody(sent) })
  tx.updates.push({
    type: 'settled',
    event: sent.relation ? { id: entry.id, isOperation: true } : { id: entry.id, message: stored },
  })
  if (!mayBeStale)
    await updateConversation(tx, sent.conversation, (row) => withMessage(row, stored, me))
  if (sent.relation) await refreshConversation(tx, sent.conversation, me)
  if (sent.order === 0) await renumberOutbox(tx, sent.conversation, entry.order + 1, 1)
}

/** Renumbers a conversation's queued messages with order `from` or higher, starting at `next`. */
async function renumberOutbox(
  tx: Tables,
  conversation: ConversationId,
  next: number,
  from = next,
): Promise<void> {
  const all = await tx.outbox.getAll()
  const renumbered = renumber(
    all.filter((item) => item.conversation === conversation && item.order >= from),
    next,
  )
  for (const item of renumbered) await tx.outbox.put(item)
  await updateConversation(tx, conversation, (row) => ({
    ...row,
    nextOrder: next + renumbered.length,
  }))
}

/**
 * Takes over the outbox for a new session.
 *
 * A new session is a new device, so order numbers restart. It is unknown whether the cluster stored
 * the messages that the old device had already attempted, so those are marked as failed with an
 * unknown outcome. The exception is an encrypted edit or reaction, which is sent again because
 * repeating it changes nothing.
 */
async function adoptOutbox(tx: Tables): Promise<void> {
  const outbox = await tx.outbox.getAll()
  for (const row of await tx.conversations.getAll()) {
    const waiting = outbox.filter((item) => item.conversation === row.id && !item.failed)
    const attempted = waiting.filter((item) => item.tried && !item.relation)
    for (const item of attempted) await tx.outbox.put({ ...item, failed: UNKNOWN_OUTCOME })
    const unattempted = renumber(
      waiting.filter((item) => !attempted.includes(item)),
      1,
    )
    for (const { sealed: _, ...item } of unattempted) await tx.outbox.put({ ...item, tried: false })
    await tx.conversations.put({ ...row, nextOrder: unattempted.length + 1, pausedBy: undefined })
  }
}

const NO_OUTCOME = { encryptionStalled: false, encryptionRefused: undefined }
const ALREADY_ENCRYPTED = localProblem(
  'conflict',
  'This conversation is encrypted, which cannot be undone.',
)
const TARGET_DELETED = localProblem('message_deleted', 'The message was deleted.')
const UNKNOWN_OUTCOME = localProblem(
  'unknown_outcome',
  'You were signed out while this was being sent. It may have arrived.',
  { unknown: true },
)
