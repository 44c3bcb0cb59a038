// The device's IndexedDB store, shared by all tabs. Any tab may add to the outbox; the leader tab
// sends it.
//
// Order numbers are assigned inside transactions, which the browser serializes across tabs.

import { openDB, type DBSchema, type IDBPDatabase, type IDBPTransaction } from 'idb'
import type { StoreRecord } from './core'
import type { ConversationId, Peer } from './ids'
import { MEMBERSHIP, type StoredIdentity, type StoredGroup } from './keys'
import {
  toStoredMessage, hasDiverged, newConversation, isUnread, mergeCopies, renumber, resetConversation as asRewritten, withChange, withListed, withMessage, withRead,
  type Change, type Conversation, type Message, type OutgoingMessage, type OutgoingFile, type Upload, type MessageOp,
} from './records'

/**
 * The signed-in user and their tokens. The access token is due for refresh at `renewAt`, by this
 * browser's clock.
 */
export interface Session { user: string; device: string; access: string; refresh: string; renewAt: number }

interface EncryptionRequest { id: ConversationId; peer: Peer }

/** The object store of queued operations. Existing databases have it under this name. */
const OPS_STORE = 'wishes'

interface Schema extends DBSchema {
  messages: { key: [string, number]; value: Message }
  conversations: { key: string; value: Conversation }
  outbox: { key: string; value: OutgoingMessage }
  [OPS_STORE]: { key: string; value: MessageOp }
  changes: { key: [string, number]; value: Change }
  files: { key: string; value: { uri: string; blob: Blob; at: number } }
  meta: { key: string; value: unknown }
  /** The device's own identity is stored under the empty key. */
  keys: { key: string; value: StoredGroup | StoredIdentity }
}

type StoreName = 'messages' | 'conversations' | 'outbox' | typeof OPS_STORE | 'changes' | 'files' | 'meta' | 'keys'
const STORE_NAMES: StoreName[] = ['messages', 'conversations', 'outbox', OPS_STORE, 'changes', 'files', 'meta', 'keys']
type WriteTransaction = IDBPTransaction<Schema, StoreName[], 'readwrite'>

/** Changes that are shown as lines between messages. */
const TIMELINE_CHANGE_KINDS = new Set(['renamed', 'role', 'added', 'removed', 'retention'])
/** Capacity of the offline file cache; the oldest file is evicted first. */
const FILES_MAX = 200
/** Upper bound on how far the cluster's conversation list lags behind. */
const LIST_LAG_MS = 60_000
const SCHEMA_VERSION = 2

export class Store {
  private constructor(private readonly db: IDBPDatabase<Schema>) {}

  static async open(name = 'synod'): Promise<Store> {
    const db = await openDB<Schema>(name, SCHEMA_VERSION, {
      upgrade(db, before) {
        db.createObjectStore('keys', { keyPath: 'id' })
        if (before > 0) return
        db.createObjectStore('messages', { keyPath: ['conversation', 'seq'] })
        db.createObjectStore('conversations', { keyPath: 'id' })
        db.createObjectStore('outbox', { keyPath: 'id' })
        db.createObjectStore(OPS_STORE, { keyPath: 'id' })
        db.createObjectStore('changes', { keyPath: ['conversation', 'number'] })
        db.createObjectStore('files', { keyPath: 'uri' })
        db.createObjectStore('meta')
      },
      // A newer page needs to upgrade the schema, so close this connection.
      blocking: (_now, _wanted, event) => (event.target as IDBDatabase).close(),
    })
    return new Store(db)
  }

  close(): void { this.db.close() }

  async session(): Promise<Session | undefined> { return (await this.db.get('meta', 'session')) as Session | undefined }
  async resumeToken(): Promise<string> { return ((await this.db.get('meta', 'resume')) as string | undefined) ?? '' }
  async saveSession(session: Session): Promise<void> { await this.db.put('meta', session, 'session') }

  /**
   * Starts a session. Data of the same user is kept and the outbox adopted; another user's is
   * erased.
   */
  async signIn(session: Session): Promise<void> {
    const tx = this.db.transaction(STORE_NAMES, 'readwrite', { durability: 'strict' })
    const before = await tx.objectStore('meta').get('owner')
    if (before !== session.user) await Promise.all(STORE_NAMES.map((name) => tx.objectStore(name).clear()))
    else await adoptOutbox(tx)
    await tx.objectStore('keys').clear() // The keys belong to the previous device.
    const meta = tx.objectStore('meta')
    await Promise.all([meta.put(session, 'session'), meta.put(session.user, 'owner'), meta.delete('resume')])
    await tx.done
  }

  /** Returns the user whose data is stored, signed in or not. */
  async owner(): Promise<string | undefined> { return (await this.db.get('meta', 'owner')) as string | undefined }

  /** Removes an ended session, but keeps the data for the same user's next sign-in. */
  async clearSession(): Promise<void> { await this.db.delete('meta', 'session') }

  async clear(): Promise<void> {
    const tx = this.db.transaction(STORE_NAMES, 'readwrite')
    await Promise.all([...STORE_NAMES.map((name) => tx.objectStore(name).clear()), tx.done])
  }

  async conversations(): Promise<Conversation[]> { return this.db.getAll('conversations') }
  async conversation(id: ConversationId): Promise<Conversation | undefined> { return this.db.get('conversations', id) }

  /** Returns the newest `limit` stored messages below sequence number `before`, ascending. */
  async latestMessages(id: ConversationId, limit: number, before = Infinity): Promise<Message[]> {
    const found: Message[] = []
    const range = IDBKeyRange.bound([id, 0], [id, before], false, true)
    let cursor = await this.db.transaction('messages').store.openCursor(range, 'prev')
    while (cursor && found.length < limit) {
      found.push(cursor.value)
      cursor = await cursor.continue()
    }
    return found.reverse()
  }

  async changes(id: ConversationId): Promise<Change[]> {
    return this.db.getAll('changes', IDBKeyRange.bound([id, 0], [id, Infinity]))
  }

  async keys(): Promise<(StoredGroup | StoredIdentity)[]> { return this.db.getAll('keys') }

  /** Marks a conversation for encryption: nothing queued from now on is sent as plaintext. */
  async requestEncryption(id: ConversationId, peer: Peer): Promise<void> {
    const tx = this.db.transaction(['conversations', 'meta'], 'readwrite', { durability: 'strict' })
    const rows = tx.objectStore('conversations')
    await rows.put({ ...((await rows.get(id)) ?? newConversation(id, peer)), wanted: true, alone: false })
    const wanted = (await tx.objectStore('meta').get('wanted')) as EncryptionRequest[] | undefined
    await tx.objectStore('meta').put([...(wanted ?? []).filter((item) => item.id !== id), { id, peer }], 'wanted')
    await tx.done
  }

  /**
   * Call this after `outbox()`, so that it covers every message queued after an encryption request.
   */
  async encryptionRequests(): Promise<EncryptionRequest[]> { return ((await this.db.get('meta', 'wanted')) as EncryptionRequest[] | undefined) ?? [] }

  /** Returns all queued messages and operations, in the order they were queued. */
  async outbox(): Promise<{ messages: OutgoingMessage[]; ops: MessageOp[] }> {
    const [messages, ops] = await Promise.all([this.db.getAll('outbox'), this.db.getAll(OPS_STORE)])
    const byPlace = (a: { place: number }, b: { place: number }) => a.place - b.place
    return { messages: messages.sort(byPlace), ops: ops.sort(byPlace) }
  }

  /** Adds a message to the outbox and assigns its order number. Durable on return. */
  async enqueue(draft: { id: string; conversation: ConversationId; peer: Peer; text: string; replyTo: number; files: OutgoingFile[]; at: number }): Promise<void> {
    const tx = this.db.transaction(STORE_NAMES, 'readwrite', { durability: 'strict' })
    const place = await nextPosition(tx)
    const row = (await tx.objectStore('conversations').get(draft.conversation)) ?? newConversation(draft.conversation, draft.peer)
    await tx.objectStore('outbox').add({ ...draft, order: row.nextOrder, place, tried: false })
    await tx.objectStore('conversations').put({ ...row, nextOrder: row.nextOrder + 1, draft: '', at: Math.max(row.at, draft.at) })
    await tx.done
  }

  async enqueueOp(op: Omit<MessageOp, 'place'>): Promise<void> {
    const tx = this.db.transaction(STORE_NAMES, 'readwrite', { durability: 'strict' })
    await tx.objectStore(OPS_STORE).add({ ...op, place: await nextPosition(tx) })
    await tx.done
  }

  /**
   * Requeues a refused message at the end. It was definitely not stored, so its id can be reused.
   */
  async retry(id: string): Promise<void> {
    const tx = this.db.transaction(STORE_NAMES, 'readwrite', { durability: 'strict' })
    const message = await tx.objectStore('outbox').get(id)
    const row = message && (await tx.objectStore('conversations').get(message.conversation))
    if (message?.failed && row) {
      const { failed: _, sealed: __, ...again } = message
      await tx.objectStore('outbox').put({ ...again, tried: false, order: row.nextOrder, place: await nextPosition(tx) })
      await tx.objectStore('conversations').put({ ...row, nextOrder: row.nextOrder + 1 })
    }
    await tx.done
  }

  /** Removes a message that was never sent or was refused. Returns whether it was removed. */
  async discard(id: string): Promise<boolean> {
    const tx = this.db.transaction(STORE_NAMES, 'readwrite', { durability: 'strict' })
    const message = await tx.objectStore('outbox').get(id)
    const canDiscard = message !== undefined && (!message.tried || message.failed !== undefined)
    if (canDiscard) {
      await tx.objectStore('outbox').delete(id)
      if (!message.failed) await renumberOutbox(tx, message.conversation, message.order)
    }
    await tx.done
    return canDiscard
  }

  /** Marks a conversation as left, ahead of the cluster's list. */
  async leave(id: ConversationId): Promise<void> {
    const tx = this.db.transaction('conversations', 'readwrite')
    const row = await tx.store.get(id)
    if (row) await tx.store.put({ ...row, left: true })
    await tx.done
  }

  async saveDraft(id: ConversationId, peer: Peer, draft: string): Promise<void> {
    const tx = this.db.transaction('conversations', 'readwrite')
    const row = (await tx.store.get(id)) ?? newConversation(id, peer)
    if (row.draft !== draft) await tx.store.put({ ...row, draft })
    await tx.done
  }

  /** Saves the state of an attachment upload, so that any tab can resume it. */
  async saveUploadState(id: string, at: number, upload: Upload): Promise<void> {
    const tx = this.db.transaction('outbox', 'readwrite')
    const message = await tx.store.get(id)
    const file = message?.files[at]
    if (message && file) {
      message.files[at] = { ...file, upload }
      await tx.store.put(message)
    }
    await tx.done
  }

  /** Records an uploaded attachment's URI and moves its bytes to the file cache. */
  async finishUpload(id: string, at: number, uri: string): Promise<void> {
    const tx = this.db.transaction(['outbox', 'files'], 'readwrite', { durability: 'strict' })
    const message = await tx.objectStore('outbox').get(id)
    const file = message?.files[at]
    if (message && file) {
      if (file.blob) await tx.objectStore('files').put({ uri: assetPath(uri), blob: file.blob, at: message.at })
      const { blob: _, upload: __, ...metadata } = file
      message.files[at] = { ...metadata, uri }
      await tx.objectStore('outbox').put(message)
    }
    await tx.done
  }

  async file(uri: string): Promise<Blob | undefined> { return (await this.db.get('files', assetPath(uri)))?.blob }

  async cacheFile(uri: string, blob: Blob, at: number): Promise<void> {
    const tx = this.db.transaction('files', 'readwrite')
    await tx.store.put({ uri: assetPath(uri), blob, at })
    if ((await tx.store.count()) > FILES_MAX) {
      const oldest = (await tx.store.getAll()).sort((a, b) => a.at - b.at)[0]
      if (oldest) await tx.store.delete(oldest.uri)
    }
    await tx.done
  }

  /**
   * Merges the cluster's conversation list. A group missing from a complete list is marked as left,
   * unless it is too recent to be listed.
   */
  async mergeList(all: Conversation[], complete: boolean, now: number): Promise<void> {
    const tx = this.db.transaction(STORE_NAMES, 'readwrite')
    const store = tx.objectStore('conversations')
    const local = new Map((await store.getAll()).map((row) => [row.id, row]))
    for (const row of all) {
      await store.put(withListed(local.get(row.id) ?? newConversation(row.id, row.peer), row))
      if (row.newest) await putMessage(tx, row.newest)
      await deleteExpired(tx, row.id, row.first)
      local.delete(row.id)
    }
    const gone = complete ? [...local.values()].filter((row) => row.peer.kind === 'group' && row.at < now - LIST_LAG_MS) : []
    for (const row of gone) await store.put({ ...row, left: true })
    await tx.done
  }

  /**
   * Applies a batch of records atomically. Reports whether a conversation was created (with little
   * more than its id known) and whether a history was rewritten.
   */
  async record(entries: StoreRecord[], me: string): Promise<{ created: boolean; rewritten: boolean }> {
    // A refused message must stay refused after a power loss, or it would be sent after later ones.
    const durability = entries.some((entry) => entry.type === 'failed') ? 'strict' : 'default'
    const tx = this.db.transaction(STORE_NAMES, 'readwrite', { durability })
    const before = await tx.objectStore('conversations').count()
    const rewritten = new Set<ConversationId>()
    for (const entry of entries) await applyRecord(tx, entry, me, rewritten)
    // Keys of a discarded history are useless.
    for (const id of rewritten) await tx.objectStore('keys').delete(id)
    const after = await tx.objectStore('conversations').count()
    await tx.done
    return { created: after > before, rewritten: rewritten.size > 0 }
  }
}

/** Returns an asset's URI without its query and fragment. */
export function assetPath(uri: string): string { return uri.split(/[?#]/)[0] ?? uri }

async function nextPosition(tx: WriteTransaction): Promise<number> {
  const meta = tx.objectStore('meta')
  const place = ((await meta.get('place')) as number | undefined ?? 0) + 1
  await meta.put(place, 'place')
  return place
}

/** Merges a message with its stored copy and returns the result. */
async function putMessage(tx: WriteTransaction, message: Message): Promise<Message> {
  const messages = tx.objectStore('messages')
  const now = mergeCopies(await messages.get([message.conversation, message.seq]), message)
  await messages.put(now)
  return now
}

async function applyRecord(tx: WriteTransaction, entry: StoreRecord, me: string, rewritten: Set<ConversationId>): Promise<void> {
  switch (entry.type) {
    case 'messages': return applyMessages(tx, entry, me, rewritten)
    case 'changes': for (const change of entry.changes) await applyChange(tx, change, me); return
    case 'stored': return applyStored(tx, entry, me)
    case 'tried': return updateOutgoing(tx, entry.id, (old) => ({ ...old, tried: true }))
    case 'failed': return updateOutgoing(tx, entry.id, (old) => ({ ...old, failed: entry.problem }))
    case 'unnumbered': return updateOutgoing(tx, entry.id, (old) => ({ ...old, order: 0 }))
    case 'encrypted': return updateOutgoing(tx, entry.id, (old) => ({ ...old, sealed: entry.sealed }))
    case 'ciphertextRefused': return updateOutgoing(tx, entry.id, ({ sealed: _, ...old }) => ({ ...old, tried: false }))
    case 'encryptionStalled': return updateConversation(tx, entry.conversation, (old) => ({ ...old, alone: true }))
    case 'keys': for (const row of entry.rows) await applyKeys(tx, row); return
    case 'renumber': return renumberOutbox(tx, entry.conversation, entry.next)
    case 'opCompleted': return tx.objectStore(OPS_STORE).delete(entry.id)
    case 'resume': await tx.objectStore('meta').put(entry.token, 'resume'); return
    case 'read': return updateConversation(tx, entry.conversation, (old) => withRead(old, entry.seq))
    case 'left': return updateConversation(tx, entry.conversation, (old) => ({ ...old, left: true }))
    case 'status':
      return updateConversation(tx, entry.conversation, (old) => ({
        ...old, reached: Math.max(old.reached, entry.delivered), seen: Math.max(old.seen, entry.read),
      }))
  }
}

async function updateConversation(tx: WriteTransaction, id: ConversationId, modify: (old: Conversation) => Conversation): Promise<void> {
  const row = await tx.objectStore('conversations').get(id)
  if (row) await tx.objectStore('conversations').put(modify(row))
}

async function updateOutgoing(tx: WriteTransaction, id: string, modify: (old: OutgoingMessage) => OutgoingMessage): Promise<void> {
  const message = await tx.objectStore('outbox').get(id)
  if (message) await tx.objectStore('outbox').put(modify(message))
}

async function applyKeys(tx: WriteTransaction, row: StoredGroup | StoredIdentity): Promise<void> {
  await tx.objectStore('keys').put(row)
  const membership = 'note' in row ? row.note[MEMBERSHIP] : 'unknown'
  if (membership === 'inside' || membership === 'outside') await updateConversation(tx, row.id, (old) => (old.encrypted && !old.alone ? old : { ...old, encrypted: true, alone: false }))
}

async function applyMessages(
  tx: WriteTransaction, { messages, page }: Extract<StoreRecord, { type: 'messages' }>, me: string, rewritten: Set<ConversationId>,
): Promise<void> {
  // A page reflects every acknowledged write. If it ends before the local history, the cluster has
  // lost those messages.
  if (page && page.last < page.before - 1) await discardHistory(tx, page.conversation, rewritten)
  const rows = new Map<string, Conversation>()
  for (const message of messages) {
    const id = message.conversation
    if (hasDiverged(await tx.objectStore('messages').get([id, message.seq]), message)) {
      await discardHistory(tx, id, rewritten)
      rows.delete(id)
    }
    const row = rows.get(id) ?? (await tx.objectStore('conversations').get(id)) ?? newConversation(id, peerOf(message, me))
    rows.set(id, withMessage(row, await putMessage(tx, message), me))
  }
  for (const row of rows.values()) await tx.objectStore('conversations').put(row)
  if (!page) return
  await deleteExpired(tx, page.conversation, page.expired + 1)
  // An empty page means that there are no earlier messages.
  const first = messages.length === 0 ? page.before : page.expired + 1
  await updateConversation(tx, page.conversation, (old) => ({ ...old, first: Math.max(old.first, Math.min(first, old.last + 1)) }))
}

/** Deletes messages that have expired in the cluster. */
async function deleteExpired(tx: WriteTransaction, id: ConversationId, first: number): Promise<void> {
  if (first > 1) await tx.objectStore('messages').delete(IDBKeyRange.bound([id, 0], [id, first], false, true))
}

/** Discards a conversation's history, to be fetched again. Two histories are never mixed. */
async function discardHistory(tx: WriteTransaction, id: ConversationId, known: Set<ConversationId>): Promise<void> {
  known.add(id)
  const all = IDBKeyRange.bound([id, 0], [id, Infinity])
  await Promise.all([tx.objectStore('messages').delete(all), tx.objectStore('changes').delete(all)])
  await updateConversation(tx, id, asRewritten)
}

/** Returns the other party from this user's point of view. */
function peerOf(message: Message, me: string): Peer {
  return message.peer.kind === 'direct' && message.sender !== me ? { kind: 'direct', name: message.sender } : message.peer
}

async function applyChange(tx: WriteTransaction, change: Change, me: string): Promise<void> {
  const { conversation, what } = change
  const row = await tx.objectStore('conversations').get(conversation)
  if (row && change.number <= row.changes) return // Redelivered after a late confirmation.
  if ('seq' in what) {
    const old = await tx.objectStore('messages').get([conversation, what.seq])
    const now = old && withChange(old, change)
    if (now && now !== old) {
      await tx.objectStore('messages').put(now)
      await updateConversation(tx, conversation, (row) => (row.newest?.seq === now.seq ? { ...row, newest: now } : row))
      if (row && now.deleted && isUnread(row, old, me)) {
        // The cluster's list may already reflect the deletion, so stored messages are a lower bound.
        const stored = await tx.objectStore('messages').getAll(IDBKeyRange.bound([conversation, row.read], [conversation, Infinity]))
        const unread = Math.max(row.unread - 1, stored.filter((message) => isUnread(row, message, me)).length)
        await updateConversation(tx, conversation, (row) => ({ ...row, unread }))
      }
    }
  } else if (TIMELINE_CHANGE_KINDS.has(what.kind)) {
    await tx.objectStore('changes').put(change)
  }
  await updateConversation(tx, conversation, (row) => ({ ...row, changes: Math.max(row.changes, change.number) }))
}

async function applyStored(tx: WriteTransaction, entry: Extract<StoreRecord, { type: 'stored' }>, me: string): Promise<void> {
  const sent = await tx.objectStore('outbox').get(entry.id)
  if (!sent) return
  await tx.objectStore('outbox').delete(entry.id)
  const message = toStoredMessage(sent, me, entry.seq, entry.at)
  await putMessage(tx, message)
  await updateConversation(tx, sent.conversation, (row) => withMessage(row, message, me))
  if (sent.order === 0) await renumberOutbox(tx, sent.conversation, entry.order + 1, 1)
}

/** Renumbers a conversation's queued messages with order `from` or higher, starting at `next`. */
async function renumberOutbox(tx: WriteTransaction, conversation: ConversationId, next: number, from = next): Promise<void> {
  const all = await tx.objectStore('outbox').getAll()
  const numbered = renumber(all.filter((item) => item.conversation === conversation && item.order >= from), next)
  for (const item of numbered) await tx.objectStore('outbox').put(item)
  await updateConversation(tx, conversation, (row) => ({ ...row, nextOrder: next + numbered.length }))
}

/**
 * Adopts the outbox for a new session. That is a new device: numbering restarts, and the outcome of
 * attempted messages is unknown.
 */
async function adoptOutbox(tx: WriteTransaction): Promise<void> {
  for (const row of await tx.objectStore('conversations').getAll()) {
    const waiting = (await tx.objectStore('outbox').getAll()).filter((item) => item.conversation === row.id && !item.failed)
    const attempted = waiting.filter((item) => item.tried)
    for (const item of attempted) await tx.objectStore('outbox').put({ ...item, failed: UNKNOWN_OUTCOME })
    const unattempted = renumber(waiting.filter((item) => !item.tried), 1)
    for (const { sealed: _, ...item } of unattempted) await tx.objectStore('outbox').put(item)
    await tx.objectStore('conversations').put({ ...row, nextOrder: unattempted.length + 1 })
  }
}

const UNKNOWN_OUTCOME = {
  code: 'unknown_outcome', detail: 'You were signed out while this was being sent. It may have arrived.',
  retryable: false, retryAfter: 0, unknown: true, expected: 0,
}
