// Reads windows of the stored conversation list, and merges the cluster's responses into it.

import type { ConversationId } from '../ids.js'
import { applyBoundaries } from '../keys/boundary.js'
import { expireBefore, putMessage, withStoredMessages } from '../message-store.js'
import { isControl, newConversation, withListed, type Conversation } from '../records.js'
import type { KeyRange } from '../storage/storage.js'
import type { Tables } from '../tables.js'
import type { ConversationFilter } from '../types.js'
import { deleteUpTo, withQueuedEdits } from './edits.js'
import { filterQuery, filterRanges } from './keys.js'
import { cursorOf, initialState, type ListState } from './state.js'

/** Upper bound on how far the cluster's conversation list lags behind. */
const LIST_LAG_MS = 60_000
/** The maximum number of ids in each of the list state's fields `missing` and `absent`. */
const IDS_MAX = 100

/** The information in a list response other than its entries. */
export interface ListContext {
  /**
   * Set if the entries are the next page for `filter`. A page with `isFirst` starts a new
   * generation of the list.
   */
  page?: { filter: ConversationFilter; next: string | null; isFirst?: boolean }
  token?: string
  removed?: ConversationId[]
  unavailable?: ConversationId[]
  /** The cluster had no entry for this conversation at the local time `at`. */
  absent?: { id: ConversationId; at: number }
}

export interface MergedEntry {
  listed: Conversation
  /** The stored conversation after the merge. */
  row: Conversation
  wasCurrent: boolean
}

export async function readState(tx: Tables): Promise<ListState> {
  return (await tx.meta.get('list')) ?? initialState()
}

/**
 * Returns the `limit` most recently active conversations in the given ranges of index keys. It
 * reads only the `limit` highest keys of each range.
 */
export async function readIndexed(
  tx: Tables,
  ranges: KeyRange[],
  limit?: number,
): Promise<Conversation[]> {
  const entries = await Promise.all(ranges.map((range) => tx.conversations.index(range, limit)))
  const newest = entries
    .flat()
    .sort((a, b) => b.at - a.at || (a.id < b.id ? 1 : -1))
    .slice(0, limit)
  const rows = await Promise.all(newest.map(({ id }) => tx.conversations.get(id)))
  return rows.filter((row) => row !== undefined)
}

/** Returns the newest `limit` conversations that match `filter` and were active at `since` or later. */
export function readMatching(
  tx: Tables,
  filter: ConversationFilter,
  since: number,
  limit?: number,
): Promise<Conversation[]> {
  return readIndexed(tx, filterRanges(filter, since), limit)
}

export async function mergeList(
  tx: Tables,
  me: string,
  entries: Conversation[],
  context: ListContext,
): Promise<MergedEntry[]> {
  const list = advanceState(await readState(tx), entries, context)
  const merged: MergedEntry[] = []
  for (const id of context.removed ?? []) await applyLeft(tx, id)
  for (const entry of entries) merged.push(await mergeEntry(tx, me, entry, list.generation))
  if (context.absent) await mergeAbsent(tx, list, context.absent)
  await tx.meta.put('list', list)
  return merged
}

function advanceState(
  old: ListState,
  entries: Conversation[],
  { page, token, removed = [], unavailable = [], absent }: ListContext,
): ListState {
  const list = page?.isFirst ? { ...initialState(), generation: old.generation + 1 } : old
  const answered = new Set([...entries.map(({ id }) => id), ...removed, absent?.id])
  const missing = [...new Set([...list.missing, ...unavailable])].filter((id) => !answered.has(id))
  const cursors = { ...list.cursors }
  if (page) {
    const { floor, pages } = cursorOf(list, page.filter)
    cursors[filterQuery(page.filter)] = {
      after: page.next,
      floor: page.next === null ? 0 : Math.min(floor, ...entries.map(({ at }) => at)),
      pages: pages + 1,
    }
  }
  return {
    ...list,
    cursors,
    missing: missing.slice(0, IDS_MAX),
    // If `missing` is too long to store in full, the client can no longer fetch all of those
    // entries individually. Clear the token, so that the list is loaded again.
    token: missing.length > IDS_MAX ? '' : (token ?? list.token),
  }
}

async function mergeEntry(
  tx: Tables,
  me: string,
  listed: Conversation,
  generation: number,
): Promise<MergedEntry> {
  const { id } = listed
  const [checked] = await applyBoundaries(tx, listed.lastMessage ? [listed.lastMessage] : [])
  const old = await tx.conversations.get(id)
  // Detect a forged preview. The last message of an encrypted conversation is its first handshake
  // or a later message, so it cannot be plaintext. If the listed last message is plaintext anyway,
  // a node must have written it, whatever sequence number it claims.
  const isForged =
    checked &&
    !checked.encryption &&
    !checked.deleted &&
    (listed.encrypted || old?.encrypted || old?.encryptionRequested)
  const isCleared = checked && checked.seq <= (old?.clearedUpTo ?? 0)
  const preview = isForged || isCleared ? undefined : checked
  // The entry's copy of the last message may lack an edit, deletion or reaction. If so, use it only
  // as a preview and do not store it as a message.
  //
  // A stored copy would never be corrected. The node does not resend a change that this device has
  // already applied, nor a change that was skipped in a channel.
  const lacksChanges = listed.changes < (old?.changes ?? 0)
  const mayBeStale = listed.kind === 'channel' || lacksChanges
  let lastMessage = preview && !mayBeStale ? await putMessage(tx, preview) : preview
  if (isForged && (old?.lastMessage?.seq ?? 0) >= listed.first) lastMessage = old?.lastMessage
  await expireBefore(tx, id, listed.first)
  if (old && (listed.clearedUpTo ?? -1) > (old.clearedUpTo ?? -1))
    await deleteUpTo(tx, id, listed.clearedUpTo!)
  let row: Conversation = {
    ...withListed(old ?? newConversation(id, listed.peer), { ...listed, lastMessage }),
    generation,
    listedChanges: listed.changes,
  }
  const wasCurrent = old?.generation === generation
  if (wasCurrent && old.listed && lacksChanges && row.kind === 'group')
    row = { ...row, title: old.title, unnamed: old.unnamed, memberCount: old.memberCount }
  const needsCorrection =
    row.unread > 0 || (lastMessage && isControl(lastMessage) && row.last !== old?.last)
  if (row.encrypted && needsCorrection) row = await withStoredMessages(tx, row, me)
  row = await withQueuedEdits(tx, row)
  await tx.conversations.put(row)
  if (!old || old.left)
    tx.updates.push({ type: 'conversation', event: { type: 'added', conversation: row } })
  return { listed, row, wasCurrent }
}

/**
 * Handles a conversation that has no entry in the cluster's list.
 *
 * If it is a group, it is marked as left. The exception is a group that has never been listed and
 * has had recent activity, because the list may not show such a group yet.
 */
async function mergeAbsent(
  tx: Tables,
  list: ListState,
  { id, at }: NonNullable<ListContext['absent']>,
): Promise<void> {
  const row = await tx.conversations.get(id)
  if (!row) {
    list.absent = [...list.absent, id].slice(-IDS_MAX)
    return
  }
  const isRecent = Math.max(row.at, row.headAt ?? 0) >= at - LIST_LAG_MS
  await tx.conversations.put({ ...row, generation: list.generation })
  if (row.peer.kind === 'group' && (row.listedChanges !== undefined || !isRecent))
    await applyLeft(tx, id)
}

export async function applyLeft(tx: Tables, id: ConversationId): Promise<void> {
  const row = await tx.conversations.get(id)
  if (!row || row.left) return
  const conversation = { ...row, left: true, role: undefined, roleAsOf: undefined }
  await tx.conversations.put(conversation)
  tx.updates.push({ type: 'conversation', event: { type: 'left', conversation } })
}
