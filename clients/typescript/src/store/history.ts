// Reads the stored messages for timelines, threads, pins and searches.

import { activeBackup } from '../backup/queue.js'
import type { ConversationId } from '../ids.js'
import { isCurrent, isKnown, type ListState } from '../list/state.js'
import { readState } from '../list/store.js'
import { forgetBefore } from '../message-store.js'
import { unreadableRanges } from '../receipts.js'
import { withPendingPins, type Conversation, type Message, type SeqRange } from '../records.js'
import {
  between,
  CHUNK_ROWS,
  messageChunk,
  numbered,
  type RunTransaction,
  type Tables,
} from '../tables.js'
import { readOutbox } from './outbox.js'

/**
 * The most changes to a group, such as renames, that a timeline shows. A limit is needed because
 * any user can rename a group any number of times.
 */
const TIMELINE_CHANGES_MAX = 1_000

export class HistoryStore {
  constructor(
    private readonly run: RunTransaction,
    private readonly isPersistent: boolean,
  ) {}

  /** Returns the newest `limit` stored messages below sequence number `before`, ascending. */
  latest(id: ConversationId, limit: number, before = Infinity): Promise<Message[]> {
    return this.run('read', (tx) => tx.messages.getAll(between(id, 0, before), limit))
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
    return this.run('read', async (tx) => {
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
    return this.run('read', async (tx) => {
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
    return this.run('read', async (tx) => {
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
      for (const { seq } of await this.run('read', (tx) =>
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
    if (this.isPersistent) return
    await this.run('write', async (tx) => {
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
  chunk(id: ConversationId, before: number): Promise<Message[]> {
    return this.run('read', (tx) => messageChunk(tx, id, 0, before))
  }

  /**
   * Returns the ranges of messages that this device could not decrypt. A read confirmation up to
   * `seq` must exclude them.
   */
  unreadable(id: ConversationId, seq: number, me: string): Promise<SeqRange[]> {
    return this.run('read', (tx) => unreadableRanges(tx, id, seq, me))
  }
}

function entryStatus(list: ListState, id: ConversationId, row: Conversation | undefined) {
  return { isCurrent: isCurrent(list, id, row), isKnown: isKnown(list, id, row) }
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
