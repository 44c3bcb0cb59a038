// The records that a device stores, and pure functions that update them. Cursors never move
// backwards, even on late or duplicate input.
//
// Field names and string values of these records are persisted in IndexedDB: renaming one needs a
// migration.

import type { ConversationId, Peer } from './ids'

/** Why a request failed. `code` is listed in docs/reference/protocol.md, Problem codes. */
export interface Problem {
  code: string; detail: string; retryable: boolean; retryAfter: number; unknown: boolean; expected: number
}

/** Whether the request might succeed with a new access token. */
export function isAuthProblem({ code }: Problem): boolean { return code === 'unauthenticated' || code === 'session_ended' }

export interface Reaction { user: string; text: string }

/** An MLS handshake, which advances a conversation's keys by one epoch. */
export interface Handshake { commit: Uint8Array; welcome: Uint8Array; groupInfo: Uint8Array; change: number }

/** An MLS payload as sent on the wire: an application message or a handshake. */
export interface EncryptedPayload { epoch: number; message?: Uint8Array; handshake?: Handshake }

/**
 * Encryption status of a message; absent for plaintext.
 *
 * Readable: `opened` (decrypted on this device).
 *
 * Handshakes, without content: `beginning` (enabled encryption), `keys` (a later key change),
 * `invalid` (broke the MLS group, which the client re-establishes automatically).
 *
 * Unreadable: `before` (sent before this device had keys), `gone` (keys no longer available),
 * `forged` (failed authentication), `clear` (plaintext in an encrypted conversation).
 */
export type EncryptionStatus = 'opened' | 'beginning' | 'keys' | 'before' | 'gone' | 'forged' | 'clear' | 'invalid'

/** Whether the message is a valid handshake rather than user content. */
export function isHandshake({ seal }: Message): boolean { return seal === 'keys' || seal === 'beginning' }

/** Describes an uploaded file. `asset` is its id in hexadecimal, and `size` is in bytes. */
export interface Attachment { asset: string; name: string; type: string; size: number }

/** Returns the id of the asset that a URI refers to, or undefined for any other URI. */
export function assetId(uri: string): string | undefined {
  return /^(?:\/v1\.0)?\/asset\/([0-9a-f]{32})(?:$|[?#])/.exec(uri)?.[1]
}

/** Describes those of the files that have been uploaded. */
export function toAttachments(files: OutgoingFile[]): Attachment[] {
  return files.flatMap(({ uri, name, type, size }) => {
    const asset = assetId(uri ?? '')
    return asset ? { asset, name, type, size } : []
  })
}

/** A message with its permanent sequence number, in its current state. */
export interface Message {
  conversation: ConversationId; seq: number; sender: string; peer: Peer
  messageId: string; at: number; text: string; uris: string[]; replyTo: number
  /** Describes the assets among `uris`. */
  attachments?: Attachment[] | undefined
  /** Number of edits. */
  edits: number; deleted: boolean; reactions: Reaction[]
  seal?: EncryptionStatus
  /** The ciphertext, until it is processed. Never stored. */
  sealed?: EncryptedPayload
  /** The sending device, if the node reported it. */
  device?: string
  /** The conversation's hash chain after this message; empty if the node did not report it. */
  chain: string
}

/** An entry of the conversation list, with all of the conversation's cursors. */
export interface Conversation {
  id: ConversationId; peer: Peer; title: string; members: number
  /** The highest known sequence number; 0 before the first message. */
  last: number
  at: number
  /** The newest message, for the list. */
  newest?: Message
  /** This user's read cursor. `unread` counts the messages of others after it. */
  read: number
  unread: number
  /**
   * Own messages up to `reached` were delivered to, and up to `seen` read by, all other members.
   */
  reached: number
  seen: number
  /** The first visible sequence number. Earlier messages expired or predate this user's joining. */
  first: number
  /** Number of the last applied change. */
  changes: number
  /** The order number that the next message of this device gets. */
  nextOrder: number
  draft: string
  /** This user is no longer a member. */
  left: boolean
  /** The user requested encryption: no more plaintext is sent. */
  wanted?: boolean
  /** The conversation is end-to-end encrypted. */
  encrypted?: boolean
  /**
   * Encryption is stalled: no other member has a capable device, or this user may not enable it.
   */
  alone?: boolean
}

/** The URL path at which an upload resumes, and its file key (empty if not encrypted). */
export interface Upload { at: string; key: string }

/** An attachment of an outgoing message. `upload` is set during the upload, `uri` after it. */
export interface OutgoingFile { name: string; type: string; size: number; blob?: Blob; uri?: string; upload?: Upload }

/**
 * A message in the outbox. Its id and order number are assigned before the first attempt; `place`
 * is its position in the outbox.
 */
export interface OutgoingMessage {
  id: string; conversation: ConversationId; peer: Peer; order: number; place: number
  text: string; replyTo: number; files: OutgoingFile[]; at: number
  /** The cluster may have stored it, so retries must use the same id and order number. */
  tried: boolean
  /** Set if it was refused permanently. */
  failed?: Problem
  /** The ciphertext, resent unchanged until the node responds. */
  sealed?: EncryptedPayload
}

export type MessageOpKind = 'edit' | 'delete' | 'react'

/** A queued edit, deletion or reaction. */
export interface MessageOp { id: string; conversation: ConversationId; seq: number; kind: MessageOpKind; text: string; place: number }

/** A change to a conversation or one of its messages, numbered per conversation. */
export interface Change {
  conversation: ConversationId; number: number; after: number; by: string; at: number
  what:
    | { kind: 'edited'; seq: number; text?: string }
    | { kind: 'deleted'; seq: number }
    | { kind: 'reacted'; seq: number; text: string }
    | { kind: 'renamed'; name: string }
    | { kind: 'role'; member: string; role: number }
    | { kind: 'added'; members: string[] }
    | { kind: 'removed'; member: string }
    | { kind: 'retention'; seconds: number }
    | { kind: 'unknown' }
}

export function newConversation(id: ConversationId, peer: Peer): Conversation {
  return {
    id, peer, title: peer.name, members: 0, last: 0, at: 0, read: 0, unread: 0, reached: 0, seen: 0,
    first: 1, changes: 0, nextOrder: 1, draft: '', left: false,
  }
}

/** Whether the message counts towards the conversation's `unread`. */
export function isUnread({ read, first }: Conversation, message: Message, me: string): boolean {
  return message.seq > read && message.seq >= first && message.sender !== me && !message.deleted && !isHandshake(message)
}

/** Applies a received message to its conversation. Idempotent. */
export function withMessage(old: Conversation, message: Message, me: string): Conversation {
  const next = { ...old }
  if (message.seq > old.last) {
    next.last = message.seq
    next.at = message.at
    next.newest = message
    next.left = false
    // A handshake has no content and never counts as unread.
    if (isHandshake(message)) {
      next.newest = old.newest
      if (old.read === message.seq - 1) next.read = message.seq
    } else if (isUnread(old, message, me)) next.unread += 1
  } else if (message.seq === old.last && !isHandshake(message)) {
    next.newest = message
  }
  return next
}

/** Advances the read cursor to `seq`, read on this or another device. */
export function withRead(old: Conversation, seq: number): Conversation {
  if (seq <= old.read) return old
  return { ...old, read: seq, unread: Math.min(old.unread, Math.max(0, old.last - seq)) }
}

/** Merges an entry of the cluster's conversation list into the local one. */
export function withListed(old: Conversation, listed: Conversation): Conversation {
  // The local state is ahead after an unconfirmed read, or a message newer than the list.
  const ahead = old.read > listed.read || old.last > listed.last
  const { newest } = listed
  const isBehind = listed.last < old.last || (newest !== undefined && isHandshake(newest))
  return {
    ...old,
    peer: listed.peer, title: listed.title, members: listed.members, left: false,
    last: Math.max(old.last, listed.last), at: Math.max(old.at, listed.at),
    newest: isBehind ? old.newest : newest && newest.seq === old.newest?.seq ? mergeCopies(old.newest, newest) : newest,
    encrypted: old.encrypted || listed.encrypted,
    read: Math.max(old.read, listed.read), unread: ahead ? old.unread : listed.unread,
    reached: Math.max(old.reached, listed.reached), seen: Math.max(old.seen, listed.seen),
    first: Math.max(old.first, listed.first),
  }
}

/**
 * Merges two copies of a message. A history page read before a change may arrive after it and must
 * not undo it.
 */
export function mergeCopies(old: Message | undefined, received: Message): Message {
  if (!old) return received
  // A decrypted or invalid message keeps that status, whatever a node sends later.
  if ((old.seal === 'opened' || old.seal === 'invalid') && received.seal !== old.seal && !received.deleted) return { ...old, reactions: received.reactions, chain: received.chain || old.chain }
  const latest = old.deleted || old.edits > received.edits ? old : received
  return { ...latest, chain: received.chain || old.chain }
}

/**
 * Whether two copies have different chains: the cluster was restored from a backup, and the local
 * history is no longer the cluster's.
 */
export function hasDiverged(old: Message | undefined, received: Message): boolean {
  return !!old?.chain && !!received.chain && old.chain !== received.chain
}

/** Resets a conversation whose history was rewritten. Keeps the draft and the outbox numbering. */
export function resetConversation(old: Conversation): Conversation {
  return { ...newConversation(old.id, old.peer), title: old.title, members: old.members, nextOrder: old.nextOrder, draft: old.draft, wanted: old.wanted }
}

/** Applies pending operations to a message optimistically. */
export function withPendingOps(old: Message, ops: MessageOp[], me: string): Message {
  return ops.filter((op) => op.conversation === old.conversation && op.seq === old.seq).reduce((message, op) => {
    const what: Change['what'] = op.kind === 'edit' ? { kind: 'edited', seq: old.seq, text: op.text }
      : op.kind === 'delete' ? { kind: 'deleted', seq: old.seq } : { kind: 'reacted', seq: old.seq, text: op.text }
    return withChange(message, { conversation: old.conversation, number: 0, after: 0, by: me, at: 0, what })
  }, old)
}

/** Applies a change to a message. Returns `old` if the change does not affect it. */
export function withChange(old: Message, change: Change): Message {
  const { what } = change
  if (!('seq' in what) || what.seq !== old.seq || old.deleted) return old
  if (what.kind === 'edited') return what.text === undefined ? old : { ...old, text: what.text, edits: old.edits + 1 }
  if (what.kind === 'deleted') return { ...old, text: '', uris: [], attachments: undefined, reactions: [], deleted: true }
  const others = old.reactions.filter((reaction) => reaction.user !== change.by)
  return { ...old, reactions: what.text ? [...others, { user: change.by, text: what.text }] : others }
}

/** Converts an outgoing message that the cluster accepted. */
export function toStoredMessage(sent: OutgoingMessage, me: string, seq: number, at: number): Message {
  return {
    conversation: sent.conversation, seq, sender: me, peer: sent.peer, messageId: sent.id, at, text: sent.text,
    uris: sent.files.flatMap((file) => file.uri ?? []), attachments: toAttachments(sent.files), replyTo: sent.replyTo,
    edits: 0, deleted: false, reactions: [], ...(sent.sealed ? { seal: 'opened' as const } : {}), chain: '',
  }
}

/** Numbers one conversation's pending messages consecutively from `next`, in outbox order. */
export function renumber(pending: OutgoingMessage[], next: number): OutgoingMessage[] {
  return pending.filter((message) => !message.failed).sort((a, b) => a.place - b.place).map((message, at) => ({ ...message, order: next + at }))
}

/**
 * Returns the sequence number just above the newest gap in `seqs`, looking down from `last`.
 * Returns 0 if there is no gap above the oldest of them, or nothing to fetch.
 */
export function findGap(seqs: number[], last: number, first: number): number {
  let expected = last
  for (const seq of [...seqs].sort((a, b) => b - a)) {
    if (seq < expected) return expected + 1
    expected = Math.min(expected, seq - 1)
  }
  return seqs.length === 0 && last >= first ? last + 1 : 0
}
