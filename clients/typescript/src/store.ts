// The device's data, on top of a `ClientStorage` that all tabs may share. Each field of `Store` has
// the transactions of one subject.
//
// An engine batch, a list request or a download may finish after the user has signed out. The
// transaction that would store its result then finds no `owner` row, and stores nothing.

import { BackupStore } from './backup/store.js'
import type { StoreRecord } from './core.js'
import type { ConversationId } from './ids.js'
import { applyKeys, KeyStore, markRewritten } from './keys/store.js'
import { applyLeft } from './list/store.js'
import { migrateStore } from './migration/store.js'
import { ProfileStore } from './profiles/store.js'
import { pruneEarlyChanges, RecentChanges } from './recent-changes.js'
import type { ClientStorage } from './storage/storage.js'
import { AccountStore } from './store/account.js'
import { applyChange } from './store/apply-changes.js'
import { applyEntryFrame, applyHead, applyRead, applyStatus } from './store/apply-cursors.js'
import { applyMessages, applyStored } from './store/apply-messages.js'
import { ConversationStore } from './store/conversations.js'
import { EncryptionRequests } from './store/encryption-requests.js'
import { FileCache } from './store/files.js'
import { HistoryStore } from './store/history.js'
import { ListStore } from './store/list.js'
import {
  applyFailed,
  applyOpCompleted,
  OutboxStore,
  renumberOutbox,
  updateOutgoing,
} from './store/outbox.js'
import { openTables, type RunTransaction, type StoreUpdate, type Tables } from './tables.js'

export type { Session, StoreUpdate } from './tables.js'

export class Store {
  readonly #run: RunTransaction = (mode, body) =>
    this.storage.transaction(mode, (tx) => body(openTables(tx)))
  readonly #recent = new RecentChanges()
  readonly backup = new BackupStore(this.#run)
  readonly keys = new KeyStore(this.#run)
  readonly profiles = new ProfileStore(this.#run)
  readonly account = new AccountStore(this.#run)
  readonly conversations = new ConversationStore(this.#run)
  readonly list = new ListStore(this.#run, this.#recent, this.profiles)
  readonly outbox = new OutboxStore(this.#run)
  readonly encryptionRequests = new EncryptionRequests(this.#run)
  readonly history: HistoryStore
  readonly files: FileCache

  constructor(private readonly storage: ClientStorage) {
    this.history = new HistoryStore(this.#run, storage.persistent)
    this.files = new FileCache(this.#run, !storage.skipsFileCache)
  }

  close(): void {
    this.storage.close()
  }

  /** Converts what an earlier release has stored. Call it before anything else. */
  migrate(): Promise<void> {
    return migrateStore(this.storage)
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
