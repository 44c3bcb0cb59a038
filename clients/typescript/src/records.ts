// The records that a device stores, and pure functions that update them. Cursors never move
// backwards, even on late or duplicate input.
//
// The fields of these records are persisted: renaming one needs a migration (see storage/frozen.test.ts).
// Times are milliseconds since the Unix epoch.

import { boundCustom } from './bounds.js'
import type { Capability } from './capabilities.js'
import type { Problem } from './errors.js'
import type { MediaInfo } from './files/uri.js'
import { deriveConversationId, type ConversationId, type Peer } from './ids.js'
import type { LinkPreview } from './link-preview.js'
import type { Posting, Role } from './types.js'

/** The application's own data: a JSON object. */
export type CustomData = Record<string, unknown>

/** Parses the text of a JSON object within the limit on nesting. Anything else, which a member can encrypt, counts as absent. */
export function parseCustom(text: string | undefined): CustomData | undefined {
  try {
    return text?.trimStart().startsWith('{')
      ? boundCustom(JSON.parse(text) as CustomData)
      : undefined
  } catch {
    return undefined
  }
}

export interface Reaction {
  user: string
  text: string
  /** It came from a device that `user` has not approved, so it may not be theirs. Do not show it. */
  unapprovedDevice?: boolean | undefined
}

/** An MLS handshake, which advances a conversation's keys by one epoch. */
export interface Handshake {
  commit: Uint8Array
  welcome: Uint8Array
  groupInfo: Uint8Array
  change: number
}

/** An MLS payload as sent on the wire: an application message or a handshake. */
export interface EncryptedPayload {
  epoch: number
  message?: Uint8Array
  handshake?: Handshake
}

/** Makes an encrypted message an edit of, or a reaction to, the message that the other fields name. */
export interface Relation {
  kind: 'edit' | 'reaction' | 'unknown'
  seq: number
  sender: string
  messageId: string
}

/** The sequence numbers from `first` to `last`, inclusive. */
export interface SeqRange {
  first: number
  last: number
}

/** A device that joined an encrypted conversation, and can read it from then on. */
export interface NewDevice {
  user: string
  device: string
}

/** A device that its user has not approved. */
export type UnapprovedDevice = NewDevice

/** The device that signed an encrypted message. `key` is in hexadecimal, and `check` is a `SignerCheck` of frames.proto. */
export interface Signer {
  device: string
  key: string
  check: number
}

/**
 * Encryption status of a message; absent for plaintext.
 *
 * Readable: `opened` (decrypted on this device, or restored from the key backup).
 *
 * Handshakes, without content: `beginning` (enabled encryption), `keys` (a later key change),
 * `invalid` (broke the MLS group, which the client re-establishes automatically).
 *
 * Unreadable: `before` (sent before this device had keys), `gone` (keys no longer available),
 * `forged` (failed authentication), `clear` (plaintext in an encrypted conversation).
 */
export type EncryptionStatus =
  'opened' | 'beginning' | 'keys' | 'before' | 'gone' | 'forged' | 'clear' | 'invalid'

/** Whether the message is a valid handshake rather than user content. */
export function isHandshake({ encryption }: Message): boolean {
  return encryption === 'keys' || encryption === 'beginning'
}

/** Whether the message is encrypted and this device lacks its content. */
export function isUndecrypted({ encryption, deleted }: Message): boolean {
  return !deleted && (encryption === 'before' || encryption === 'gone' || encryption === 'forged')
}

/** Whether the message has content that this device can show. */
export function isReadable({ encryption = 'opened', deleted }: Message): boolean {
  return !deleted && encryption === 'opened'
}

/** @internal Whether the message is an edit or a reaction. Without its keys, only the sender's flag says so. */
export function isRelation({ relation, silent, encryption }: Message): boolean {
  return (
    relation !== undefined ||
    (silent === true && (encryption === 'before' || encryption === 'gone'))
  )
}

/** Whether the message is a handshake or a relation, which is never a preview or unread. */
export function isControl(message: Message): boolean {
  return isHandshake(message) || isRelation(message)
}

/** The most messages that can be pinned in one conversation. */
export const PINS_MAX = 50

/** Larger files are not kept for offline use. */
export const CACHED_FILE_BYTES_MAX = 4 << 20

/** Describes an uploaded file. `asset` is its id in hexadecimal, and `size` is in bytes. */
export interface Attachment {
  asset: string
  name: string
  type: string
  size: number
}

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
  conversation: ConversationId
  /** The position in the conversation: 1, 2, 3 and so on. */
  seq: number
  sender: string
  /** The other side of the conversation as this user sees it, and so where a reply goes. */
  peer: Peer
  /** The id that the sender chose. */
  messageId: string
  /** When the cluster stored it. */
  at: number
  text: string
  custom?: CustomData | undefined
  /** The application's backend sent it as a notice. A user cannot set this. */
  system?: boolean | undefined
  /** The `seq` of the message that it answers; 0 for none. */
  replyTo: number
  /** The `seq` of the root of its thread. */
  thread?: number | undefined
  /** The number of replies in its thread when the cluster sent this copy. A timeline's `replyCounts` stays current. */
  replyCount?: number | undefined
  /** The URIs of its attachments, for `files.download`. */
  uris: string[]
  /** Describes the assets among `uris`. */
  attachments?: Attachment[] | undefined
  /** The mentioned users, sorted; absent for none. Nothing checks that those of an encrypted message are members. */
  mentions?: string[] | undefined
  /** It mentions every member, as `@all` does. In an encrypted message, nothing checks that the sender may do that. */
  mentionAll?: boolean | undefined
  linkPreview?: LinkPreview | undefined
  /** Greater than 0 if it was edited. */
  edits: number
  deleted: boolean
  /** The owner or admin who deleted another member's message. Only a device that had the message knows this. */
  deletedBy?: string | undefined
  reactions: Reaction[]
  /**
   * Absent for plaintext. An encrypted conversation can have some from before its first handshake. Nothing
   * proves who wrote that, so where it matters, act only on `opened`.
   */
  encryption?: EncryptionStatus
  /** Of a handshake: the devices that it added, apart from this one. Announce them to the user. */
  newDevices?: NewDevice[] | undefined
  /**
   * It claims to be from a verified contact or from this user, but was written or edited by a device that
   * they are not known to have approved. A node can create such a device, so do not treat it as theirs.
   */
  unapprovedDevice?: boolean | undefined
  /** @internal Absent if this device sent the message, or a client older than 0.3 decrypted it. */
  signer?: Signer | undefined
  /** @internal The signer of the edit whose text it shows. */
  editSigner?: Signer | undefined
  /** @internal The signers of its encrypted reactions. */
  reactionSigners?: { user: string; signer: Signer }[] | undefined
  /** @internal Timelines hide such a message, and apply it to its target. */
  relation?: Relation | undefined
  /** @internal The sender marked the ciphertext as a relation. Nothing authenticates this. */
  silent?: boolean | undefined
  /** @internal The history was rewritten, and the device had this encrypted message before that. */
  isRepeated?: boolean | undefined
  /** @internal The encoded plaintext, until the store moves it to its own table. */
  body?: Uint8Array | undefined
  /** @internal The ciphertext, until it is processed. Never stored. */
  sealed?: EncryptedPayload
  /** @internal The sending device, if the node reported it. */
  device?: string
  /** @internal The conversation's hash chain after this message, if the node reported it. */
  chain?: string | undefined
}

/** An entry of the conversation list, with all of the conversation's cursors. */
export interface Conversation {
  id: ConversationId
  /** A channel's peer is `group(groupId)`. */
  peer: Peer
  kind: 'direct' | 'group' | 'channel'
  /** The group's name, or the other user's id. */
  title: string
  /** The group has no name, so `title` is its id. */
  unnamed?: boolean | undefined
  /** Nobody is notified of joins in a channel, so its count is that of its last fetched entry or `groups.get`. */
  memberCount: number
  /** Who posts in a channel. It is unknown until the channel's entry or group has been fetched. */
  posting?: Posting | undefined
  /** Whether this user may send messages. In a channel, it is false until that is known. */
  canPost: boolean
  /** What this user may do here, as the cluster last said. It is absent until then, so ask `can`. */
  capabilities?: Capability[] | undefined
  /** The application's backend owns the group. Lists leave such a group out until its first message. */
  managed?: boolean | undefined
  /** The backend's labels on the group, by which a list can be filtered; absent for none. */
  tags?: string[] | undefined
  /** The version of the group's picture, for `groups.avatar`; absent without one. */
  avatar?: string | undefined
  /** The ids of the members besides this user; only of a group of up to four. */
  otherMembers?: string[] | undefined
  /** This user's role. In a group, it is unknown until `groups.get` is called or the role changes. */
  role?: Role | undefined
  /** The seconds after which messages expire; absent if they are kept. */
  retention?: number | undefined
  custom?: CustomData | undefined
  /** The first visible sequence number. Earlier messages expired, predate this user's joining, or were deleted by them. */
  first: number
  /** The highest known sequence number; 0 before the first message. */
  last: number
  /** In an encrypted conversation, it is never plaintext. */
  lastMessage?: Message | undefined
  /** When the last message was sent, or when this user joined if that was later. */
  at: number
  /** This user's read cursor. */
  read: number
  /** The number of other users' messages after `read`, without those that were imported or predate this user's joining. */
  unread: number
  /** The cluster stopped counting, so there may be more than `unread`. */
  unreadCapped?: boolean | undefined
  /** How many of the unread messages mention this user. In an encrypted conversation, only those that this device has decrypted. */
  mentions: number
  /** All other members have received the own messages up to this sequence number. */
  deliveredToAll: number
  /** All other members have read the own messages up to this sequence number, except `unreadable`. Use `deliveryState`. */
  readByAll: number
  /** Messages that another member could not decrypt. */
  unreadable?: SeqRange[] | undefined
  /** The text of the message that the user is writing on this device. `inbox.draft` also returns its files. */
  draft: string
  /** The number of files in the draft; absent for none. */
  draftFiles?: number | undefined
  /** The `seq` of the message that the draft answers. */
  draftReplyTo?: number | undefined
  /** No message notifies the user. See also `notificationLevel`. */
  muted?: boolean | undefined
  /** Only mentions notify the user. */
  mentionsOnly?: boolean | undefined
  /** The user has marked it as unread, and not read it since. */
  markedUnread?: boolean | undefined
  /** The user has deleted the messages up to this sequence number for themselves. */
  clearedUpTo?: number | undefined
  /** Nobody has written since the user deleted it for themselves, so lists leave it out. */
  hidden?: boolean | undefined
  /** The `seq` of each pinned message, ascending. `messages.pins` returns the messages. */
  pins?: number[] | undefined
  /** It is at the top of this user's list. */
  pinned?: boolean | undefined
  /** It stays archived when messages arrive. */
  archived?: boolean | undefined
  /** This user is no longer a member. */
  left: boolean
  /** The conversation is end-to-end encrypted. */
  encrypted?: boolean
  /** The user requested encryption: no more plaintext is sent, unless `encryption.cancel` is called. */
  encryptionRequested?: boolean
  /** How many requests for encryption were refused or cancelled on this device. */
  endedEncryptionRequests?: number
  /** The request waits, because no other member has a device that can decrypt. */
  encryptionStalled?: boolean
  /** The cluster refused the request. Messages fail with this problem until `encryption.cancel` or `encryption.enable` is called. */
  encryptionRefused?: Problem | undefined
  /**
   * In a conversation with a verified user: the verified users whose identity has changed, and those of
   * them and this user who have an unapproved device here. While it is set, messages wait in the outbox.
   */
  pausedBy?: string[] | undefined
  /** The unapproved devices of those users that this device has seen, here or elsewhere. Each stays until it is approved or `encryption.dismissWarnings` is called. */
  unapprovedDevices?: UnapprovedDevice[] | undefined
  /** @internal The read cursor as the cluster last reported it. */
  acknowledgedRead?: number | undefined
  /** @internal The cluster counted nothing as unread up to here. That covers messages from before this user joined. */
  noUnreadUpTo?: number | undefined
  /** @internal Number of the last applied change. */
  changes: number
  /** @internal The order number that the next message of this device gets. */
  nextOrder: number
  /** @internal It has appeared in the cluster's conversation list, so `read` reflects the user's other devices. */
  listed?: boolean
  /** @internal The generation of the list in which its entry was fetched; absent if that is out of date. */
  generation?: number | undefined
  /** @internal The last change that its fetched entry reflected. */
  listedChanges?: number | undefined
  /** @internal The last sequence number that was delivered, and so must not be an event again. */
  announced?: number
  /** @internal Set if the history was rewritten after it had become encrypted: the highest cursors until then. */
  beforeRewrite?: { last: number; read: number } | undefined
  /** @internal When this device last received the channel's head, by the local clock. */
  headAt?: number | undefined
  /** @internal The channel's position at the last head that skipped changes. */
  skipped?: { seq: number; change: number } | undefined
  /** @internal `role` and `canPost` reflect the changes up to this number. */
  roleAsOf?: number | undefined
}

/** A connection receives the conversation's messages after `last`. Timelines fetch the earlier ones. */
export interface Head {
  conversation: ConversationId
  last: number
}

/** A channel's head also skips the changes up to `lastChange`. */
export interface ChannelHead extends Head {
  group: string
  lastChange: number
  read: number
}

export function isChannelHead(head: Head): head is ChannelHead {
  return 'group' in head
}

/** What a user sets on an entry of their conversation list. */
export type ListFlags = Record<'muted' | 'mentionsOnly' | 'pinned' | 'archived', boolean>

/** Which messages of a conversation notify the user, and count in the unread total. */
export type NotificationLevel = 'all' | 'mentions' | 'none'

export function notificationLevel({ muted, mentionsOnly }: Conversation): NotificationLevel {
  if (muted) return 'none'
  return mentionsOnly ? 'mentions' : 'all'
}

/** Whether a message mentions `userId`, by name or with `mentionAll`. */
export function mentionsUser(
  { mentions, mentionAll }: Pick<Message, 'mentions' | 'mentionAll'>,
  userId: string,
): boolean {
  return mentionAll === true || mentions?.includes(userId) === true
}

/** An own message that the cluster has not acknowledged. */
export interface PendingMessage {
  messageId: string
  conversation: ConversationId
  peer: Peer
  text: string
  custom?: CustomData | undefined
  replyTo: number
  mentions?: string[] | undefined
  mentionAll?: boolean | undefined
  linkPreview?: LinkPreview | undefined
  thread?: number | undefined
  /** A file has its `uri` once it is uploaded. */
  files: (MediaInfo & { name: string; type: string; size: number; uri?: string | undefined })[]
  /** When it was queued. */
  at: number
  /** A `queued` message was never attempted. A `sending` one may be stored, and cannot be discarded. */
  status: 'queued' | 'sending' | 'failed'
  /** Why it failed. */
  problem?: Problem | undefined
}

export function toPending({
  id,
  conversation,
  peer,
  text,
  custom,
  replyTo,
  thread,
  files,
  mentions,
  mentionAll,
  linkPreview,
  at,
  tried,
  failed,
}: OutgoingMessage): PendingMessage {
  return {
    messageId: id,
    conversation,
    peer,
    text,
    custom,
    replyTo,
    at,
    files: files.map(({ blob: _, upload: __, ...file }) => file),
    status: failed ? 'failed' : tried ? 'sending' : 'queued',
    problem: failed,
    mentions,
    mentionAll,
    linkPreview,
    thread,
  }
}

/** Replaces the receiver of a direct message, as a node names it, with the other user. */
export function withOwnPeer(message: Message, me: string): Message {
  return message.peer.kind === 'direct' && message.sender !== me
    ? { ...message, peer: { kind: 'direct', name: message.sender } }
    : message
}

/** @internal Whether a message has the id of a direct conversation between other users than `me`. */
export function isBetweenOthers({ conversation, sender, peer }: Message, me: string): boolean {
  if (peer.kind === 'group' || sender === me || peer.name === me) return false
  return conversation === deriveConversationId(sender, peer)
}

/** The URL path at which an upload resumes, and its file key (empty if not encrypted). */
export interface Upload {
  at: string
  key: string
}

/** An attachment of an outgoing message. `upload` is set during the upload, `uri` after it. */
export interface OutgoingFile extends MediaInfo {
  name: string
  type: string
  size: number
  blob?: Blob
  uri?: string
  upload?: Upload
}

/**
 * A message in the outbox. Its id and order number are assigned before the first attempt; `place`
 * is its position in the outbox.
 */
export interface OutgoingMessage {
  id: string
  conversation: ConversationId
  peer: Peer
  order: number
  place: number
  text: string
  custom?: CustomData | undefined
  replyTo: number
  files: OutgoingFile[]
  at: number
  mentions?: string[] | undefined
  mentionAll?: boolean | undefined
  linkPreview?: LinkPreview | undefined
  thread?: number | undefined
  /** The cluster may have stored it, so retries must use the same id and order number. */
  tried: boolean
  /** Set if it was refused permanently. */
  failed?: Problem
  /** The ciphertext, resent unchanged until the node responds. */
  sealed?: EncryptedPayload
  /** Set if it is an edit or a reaction, which is never sent as plaintext. */
  relation?: Relation | undefined
}

export type MessageOpKind = 'edit' | 'delete' | 'react' | 'pin' | 'unpin'

/** A queued edit, deletion, reaction or pin. */
export interface MessageOp {
  id: string
  conversation: ConversationId
  seq: number
  kind: MessageOpKind
  text: string
  place: number
}

/**
 * A change to a conversation or one of its messages, numbered per conversation. `after` is the
 * conversation's last sequence number at the time. A `role` is 1 for member, 2 admin and 3 owner.
 * An edit keeps the fields that it lacks, and a `custom` of null removes the data. See also `isByBackend`.
 */
export interface Change {
  conversation: ConversationId
  number: number
  after: number
  by: string
  at: number
  what:
    | {
        kind: 'edited'
        seq: number
        text?: string
        custom?: CustomData | null
        mentions?: string[]
      }
    | { kind: 'deleted'; seq: number }
    | { kind: 'reacted'; seq: number; text: string }
    | { kind: 'pinned'; seq: number; pinned: boolean }
    | { kind: 'renamed'; name: string }
    | { kind: 'role'; member: string; role: number }
    | { kind: 'added'; members: string[] }
    | { kind: 'removed'; member: string }
    | { kind: 'retention'; seconds: number }
    /** The group's permissions, tags or picture changed. */
    | { kind: 'updated' }
    | { kind: 'unknown' }
}

/** Whether the application's backend made a change to a group, rather than a member. Its `by` is then the group's id. */
export function isByBackend({ by }: Change, { peer }: Pick<Conversation, 'peer'>): boolean {
  return peer.kind === 'group' && by === peer.name
}

export function newConversation(id: ConversationId, peer: Peer): Conversation {
  return {
    id,
    peer,
    kind: peer.kind,
    title: peer.name,
    memberCount: 0,
    canPost: true,
    last: 0,
    at: 0,
    read: 0,
    unread: 0,
    mentions: 0,
    deliveredToAll: 0,
    readByAll: 0,
    first: 1,
    changes: 0,
    nextOrder: 1,
    draft: '',
    left: false,
  }
}

/** @internal Whether the message counts towards the conversation's `unread`. */
export function isUnread(
  { read, first, noUnreadUpTo = 0 }: Conversation,
  message: Message,
  me: string,
): boolean {
  return (
    message.seq > Math.max(read, noUnreadUpTo) &&
    message.seq >= first &&
    message.sender !== me &&
    !message.deleted &&
    !isControl(message)
  )
}

/** @internal Returns how many of the messages mention `me`. */
export function countMentions(messages: Message[], me: string): number {
  return messages.filter((message) => mentionsUser(message, me)).length
}

/** Applies a received message to its conversation. Idempotent. */
export function withMessage(old: Conversation, message: Message, me: string): Conversation {
  const next = { ...old }
  if (message.seq > old.last) {
    next.last = message.seq
    next.at = message.at
    next.lastMessage = message
    next.left = false
    // The response to a send can overtake a backlog. Its messages count as unread, as those before a channel's head do.
    if (old.listed && !old.left && old.last > 0)
      next.unread += Math.max(0, message.seq - 1 - Math.max(old.last, old.read))
    if (isControl(message)) {
      next.lastMessage = old.lastMessage
      if (old.read === message.seq - 1 && !isUndecrypted(message)) next.read = message.seq
    } else {
      if (old.hidden) next.hidden = false
      if (isUnread(old, message, me)) {
        next.unread += 1
        next.mentions += countMentions([message], me)
      }
    }
  } else if (message.seq === old.last && !isControl(message)) {
    next.lastMessage = message
  }
  return next
}

/** Advances the read cursor to `seq`, read on this or another device. It passes at least `passed` unread messages, and `mentioned` mentions. */
export function withRead(old: Conversation, seq: number, passed = 0, mentioned = 0): Conversation {
  if (seq <= old.read) return old
  // A capped count is of the newest messages, so it lacks the first ones that are read.
  if (old.unreadCapped && old.last - seq > old.unread) return { ...old, read: seq }
  const unread = Math.max(0, Math.min(old.unread - (old.unreadCapped ? 0 : passed), old.last - seq))
  const mentions = Math.max(0, Math.min(old.mentions - mentioned, unread))
  return { ...old, read: seq, unread, mentions, unreadCapped: undefined }
}

/** @internal Hides the messages up to `seq`, which the user has deleted for themselves. Idempotent. */
export function withCleared(old: Conversation, seq: number): Conversation {
  const last = Math.max(old.last, seq)
  const unread = Math.min(old.unread, last - seq)
  return {
    ...old,
    last,
    unread,
    clearedUpTo: Math.max(old.clearedUpTo ?? 0, seq),
    first: Math.max(old.first, seq + 1),
    // Handshakes after `seq` keep it hidden, which only its entry says.
    hidden: last === seq || (old.hidden && old.clearedUpTo === seq),
    lastMessage: (old.lastMessage?.seq ?? 0) > seq ? old.lastMessage : undefined,
    mentions: Math.min(old.mentions, unread),
    unreadCapped: unread < old.unread ? undefined : old.unreadCapped,
    pins: old.pins?.filter((pin) => pin > seq),
  }
}

/** @internal Applies a change to the pins of a conversation. Deleting a message unpins it. Idempotent. */
export function withPinChange(old: Conversation, what: Change['what']): Conversation {
  if (what.kind !== 'pinned' && what.kind !== 'deleted') return old
  const { pins = [] } = old
  const isPinned = what.kind === 'pinned' && what.pinned && what.seq >= old.first
  if (isPinned === pins.includes(what.seq)) return old
  const others = pins.filter((seq) => seq !== what.seq)
  return {
    ...old,
    pins: isPinned ? [...others, what.seq].sort((a, b) => a - b).slice(-PINS_MAX) : others,
  }
}

/** @internal Applies this user's queued pins optimistically. */
export function withPendingPins(old: Conversation, ops: MessageOp[]): Conversation {
  return ops
    .filter(({ conversation }) => conversation === old.id)
    .reduce((row, op) => withPinChange(row, expectedChange(op)), old)
}

/** Derives `canPost` from the fields that it depends on. */
function withCanPost(row: Conversation): Conversation {
  const { kind, posting, role = 'member', capabilities } = row
  const byRole = kind !== 'channel' || posting === 'members' || role !== 'member'
  return { ...row, canPost: capabilities?.includes('post') ?? byRole }
}

/** @internal Sets what is fixed when a conversation is created. */
export function withKind(
  old: Conversation,
  kind: Conversation['kind'],
  posting = old.posting,
): Conversation {
  if (old.kind === kind && old.posting === posting) return old
  return withCanPost({ ...old, kind, posting })
}

/**
 * Moves a conversation to its head. The messages in between are unknown, so until its entry is fetched
 * all of them count as unread, unless they may predate the user's joining.
 */
export function withHead(old: Conversation, head: Head, now: number): Conversation {
  const read = isChannelHead(head) ? head.read : 0
  const mayBeNewMember = old.left || (!old.listed && read === 0)
  const added = mayBeNewMember
    ? 0
    : Math.max(0, head.last - Math.max(old.last, old.read, old.first - 1))
  const moved = {
    ...old,
    last: Math.max(old.last, head.last),
    unread: old.unread + added,
    left: false,
    generation: head.last > old.last || old.left ? undefined : old.generation,
  }
  if (!isChannelHead(head)) return moved
  const next = {
    ...withRead(withKind(moved, 'channel'), read),
    acknowledgedRead: Math.max(old.acknowledgedRead ?? 0, read),
    headAt: now,
  }
  if (head.lastChange === old.changes) return next
  return {
    ...next,
    changes: head.lastChange,
    skipped: { seq: head.last, change: head.lastChange },
    ...(head.lastChange !== old.listedChanges && { lastMessage: undefined, generation: undefined }),
  }
}

/** Sets this user's role and capabilities, as they were after the change `asOf`, unless later ones are known. */
export function withRole(
  old: Conversation,
  role: Role,
  asOf: number,
  capabilities = old.capabilities,
): Conversation {
  if (asOf < (old.roleAsOf ?? 0)) return old
  return withCanPost({ ...old, role, roleAsOf: asOf, ...(capabilities && { capabilities }) })
}

/** @internal Whether this user's role in a channel has to be fetched: it is unknown, or a skipped change may have set it. */
export function needsRole({ kind, left, roleAsOf, skipped }: Conversation): boolean {
  return kind === 'channel' && !left && (roleAsOf ?? -1) < (skipped?.change ?? 0)
}

/** The local count is ahead of the list's after an unconfirmed read, or a message newer than the list. */
function mergedUnread(old: Conversation, listed: Conversation): number {
  if (old.read <= listed.read && old.last <= listed.last) return listed.unread
  // Before its first list, a device has counted only what was delivered to it.
  const unread = old.listed
    ? old.unread + Math.max(0, listed.last - old.last)
    : Math.max(old.unread, listed.unread)
  const last = Math.max(old.last, listed.last)
  return Math.max(
    0,
    Math.min(unread, listed.unread + last - listed.last, last - Math.max(old.read, listed.read)),
  )
}

/** The cluster cannot count encrypted mentions. Otherwise as for `mergedUnread`, the side that has seen more is right. */
function mergedMentions(old: Conversation, listed: Conversation): number {
  if (old.encrypted || listed.encrypted) return old.mentions
  if (old.read <= listed.read && old.last <= listed.last) return listed.mentions
  return old.listed && old.last >= listed.last
    ? old.mentions
    : Math.max(old.mentions, listed.mentions)
}

/** Merges an entry of the cluster's conversation list into the local one. */
export function withListed(old: Conversation, listed: Conversation): Conversation {
  const { lastMessage } = listed
  // Applied changes are not sent again, so nothing would correct an outdated preview.
  const lacksChanges = listed.changes < old.changes
  const isBehind =
    listed.last < old.last || lacksChanges || (lastMessage !== undefined && isControl(lastMessage))
  const unread = mergedUnread(old, listed)
  // In an encrypted conversation, the cluster's count trusts a sender's claim that a message is a relation.
  const hasNoUnread =
    listed.unread === 0 && !listed.unreadCapped && !listed.encrypted && !old.encrypted
  const unexpired = (old.lastMessage?.seq ?? 0) >= listed.first ? old.lastMessage : undefined
  const { capabilities, managed, tags, avatar, otherMembers } = listed
  const settings = { capabilities, managed, tags, avatar, otherMembers }
  // A user who leaves a channel and joins it again gets back the history that they had deleted.
  const isRestored = listed.kind === 'channel' && (listed.clearedUpTo ?? 0) < (old.clearedUpTo ?? 0)
  return {
    ...withKind({ ...old, ...settings }, listed.kind, listed.posting),
    ...(capabilities && { canPost: capabilities.includes('post') }),
    // With another peer, what the user writes here would go to another conversation.
    peer: old.encrypted || old.encryptionRequested ? old.peer : listed.peer,
    title: listed.title,
    unnamed: listed.unnamed,
    memberCount: listed.memberCount,
    custom: listed.custom,
    muted: listed.muted,
    mentionsOnly: listed.mentionsOnly,
    markedUnread: listed.markedUnread,
    clearedUpTo: isRestored ? listed.clearedUpTo : (listed.clearedUpTo ?? old.clearedUpTo),
    hidden: listed.last < old.last ? old.hidden : listed.hidden,
    pins: listed.pins,
    left: false,
    listed: true,
    pinned: listed.pinned,
    archived: listed.archived,
    unreadCapped: (listed.unreadCapped && unread >= listed.unread) || undefined,
    noUnreadUpTo: hasNoUnread ? listed.last : old.noUnreadUpTo,
    retention: lacksChanges ? old.retention : listed.retention,
    last: Math.max(old.last, listed.last),
    at: Math.max(old.at, listed.at),
    lastMessage: isBehind
      ? unexpired
      : lastMessage && lastMessage.seq === old.lastMessage?.seq
        ? mergeCopies(old.lastMessage, lastMessage)
        : lastMessage,
    encrypted: old.encrypted || listed.encrypted,
    read: Math.max(old.read, listed.read),
    unread,
    // A capped count of messages ends sooner than the search for mentions.
    mentions: Math.min(listed.unreadCapped ? Infinity : unread, mergedMentions(old, listed)),
    deliveredToAll: Math.max(old.deliveredToAll, listed.deliveredToAll),
    readByAll: Math.max(old.readByAll, listed.readByAll),
    unreadable: listed.readByAll > old.readByAll ? listed.unreadable : old.unreadable,
    acknowledgedRead: Math.max(old.acknowledgedRead ?? 0, listed.read),
    first: isRestored ? listed.first : Math.max(old.first, listed.first),
  }
}

/**
 * Merges two copies of a message. A history page read before a change may arrive after it and must
 * not undo it.
 */
export function mergeCopies(old: Message | undefined, received: Message): Message {
  if (!old) return received
  const chain = received.chain || old.chain
  // Whatever else a node sends under its sequence number, a handshake keeps what this device found in it.
  const handshake = [old, received].find(hasNotice) ?? (isHandshake(old) && old)
  if (handshake) return { ...handshake, chain }
  if (received.deleted && !old.deleted)
    return { ...received, chain, ...(old.relation && { relation: old.relation }) }
  // A decrypted message keeps its status and content, whatever a node sends later.
  const isSettled = old.encryption === 'opened'
  // An encrypted message never becomes plaintext, and plaintext never loses an edit.
  const isStale = !received.encryption && (old.encryption || old.edits > received.edits)
  const latest = old.deleted || isSettled || isStale ? old : received
  return { ...latest, chain }
}

/** Whether the message is a handshake that the user is told about. */
function hasNotice({ newDevices, encryption }: Message): boolean {
  return newDevices !== undefined || encryption === 'invalid'
}

/**
 * Whether two copies are different messages: the cluster was restored from a backup, and the local
 * history is no longer the cluster's. An own message has no chain until a node delivers it.
 */
export function hasDiverged(old: Message | undefined, received: Message): boolean {
  if (!old) return false
  if (old.chain && received.chain) return old.chain !== received.chain
  // A node must not be able to hide a handshake under another message.
  const hasHandshake = [old, received].some((copy) => isHandshake(copy) || hasNotice(copy))
  return !hasHandshake && old.messageId !== received.messageId
}

/** @internal Whether the conversation is encrypted, or was before its history was rewritten. */
export function wasEncrypted({ encrypted, beforeRewrite }: Conversation): boolean {
  return encrypted === true || beforeRewrite !== undefined
}

/**
 * @internal Whether a message is only history, and must not be presented as new. Any node can claim that
 * it has lost an encrypted conversation's history. It could then deliver an old message again, or its own
 * plaintext with a number from before the encryption.
 */
export function isStaleAfterRewrite({ beforeRewrite }: Conversation, message: Message): boolean {
  return beforeRewrite !== undefined && (message.isRepeated === true || !message.encryption)
}

/** Resets a conversation whose history was rewritten. Keeps the draft, the warnings and the outbox numbering. */
export function resetConversation(old: Conversation): Conversation {
  const {
    kind,
    title,
    memberCount,
    posting,
    canPost,
    nextOrder,
    draft,
    encryptionRequested,
    headAt,
    pausedBy,
    unapprovedDevices,
  } = old
  return {
    ...newConversation(old.id, old.peer),
    kind,
    title,
    memberCount,
    posting,
    canPost,
    nextOrder,
    draft,
    encryptionRequested,
    headAt,
    pausedBy,
    unapprovedDevices,
    capabilities: old.capabilities,
    ...(old.draftFiles && { draftFiles: old.draftFiles }),
    ...(old.endedEncryptionRequests && { endedEncryptionRequests: old.endedEncryptionRequests }),
    ...(wasEncrypted(old) && {
      beforeRewrite: {
        last: Math.max(old.last, old.beforeRewrite?.last ?? 0),
        read: Math.max(old.read, old.beforeRewrite?.read ?? 0),
      },
    }),
  }
}

/** Returns the queued edits and reactions of encrypted conversations as operations. */
export function relationOps(messages: OutgoingMessage[]): MessageOp[] {
  return messages.flatMap(({ id, conversation, relation, text, place }): MessageOp[] => {
    return relation
      ? [
          {
            id,
            conversation,
            seq: relation.seq,
            kind: relation.kind === 'edit' ? 'edit' : 'react',
            text,
            place,
          },
        ]
      : []
  })
}

/** Applies pending operations to a message optimistically. */
export function withPendingOps(old: Message, ops: MessageOp[], me: string): Message {
  return ops
    .filter((op) => op.conversation === old.conversation && op.seq === old.seq)
    .reduce((message, op) => {
      const what = expectedChange(op)
      return withChange(message, {
        conversation: old.conversation,
        number: 0,
        after: 0,
        by: me,
        at: 0,
        what,
      })
    }, old)
}

/** Returns the change that an operation will cause. */
function expectedChange({ kind, seq, text }: MessageOp): Change['what'] {
  if (kind === 'edit') return { kind: 'edited', seq, text }
  if (kind === 'delete') return { kind: 'deleted', seq }
  if (kind === 'react') return { kind: 'reacted', seq, text }
  return { kind: 'pinned', seq, pinned: kind === 'pin' }
}

/** Applies a change to a message. Returns `old` if the change does not affect it. */
export function withChange(old: Message, change: Change): Message {
  const { what } = change
  if (!('seq' in what) || what.seq !== old.seq || what.kind === 'pinned') return old
  const byAdmin =
    what.kind === 'deleted' && change.by !== old.sender && !old.deletedBy
      ? { deletedBy: change.by }
      : undefined
  // The list or a page can show the deletion before its change arrives.
  if (old.deleted) return byAdmin ? { ...old, ...byAdmin } : old
  if (what.kind === 'edited') {
    const { text, custom, mentions } = what
    if (text === undefined && custom === undefined && !mentions) return old
    return {
      ...old,
      text: text ?? old.text,
      edits: old.edits + 1,
      ...(custom !== undefined && { custom: custom ?? undefined }),
      ...(mentions && { mentions: mentions.length > 0 ? mentions : undefined }),
    }
  }
  if (what.kind === 'deleted') {
    return {
      ...old,
      ...byAdmin,
      text: '',
      custom: undefined,
      uris: [],
      attachments: undefined,
      mentions: undefined,
      mentionAll: undefined,
      linkPreview: undefined,
      reactions: [],
      deleted: true,
    }
  }
  const others = old.reactions.filter((reaction) => reaction.user !== change.by)
  return {
    ...old,
    reactions: what.text ? [...others, { user: change.by, text: what.text }] : others,
  }
}

/** Only a relation changes the content of an encrypted message, since a node could forge a change. Nothing changes a handshake. */
export function mayChange({ what }: Change, message: Message): boolean {
  return (
    !message.encryption || (what.kind === 'deleted' && !isHandshake(message) && !hasNotice(message))
  )
}

/** Converts an outgoing message that the cluster accepted. */
export function toStoredMessage(
  sent: OutgoingMessage,
  me: string,
  seq: number,
  at: number,
): Message {
  return {
    conversation: sent.conversation,
    seq,
    sender: me,
    peer: sent.peer,
    messageId: sent.id,
    at,
    text: sent.text,
    custom: sent.custom,
    uris: sent.files.flatMap((file) => file.uri ?? []),
    attachments: toAttachments(sent.files),
    replyTo: sent.replyTo,
    thread: sent.thread,
    edits: 0,
    deleted: false,
    reactions: [],
    ...(sent.sealed ? { encryption: 'opened' as const } : {}),
    chain: '',
    ...(sent.mentions && { mentions: sent.mentions }),
    ...(sent.mentionAll && { mentionAll: true }),
    ...(sent.linkPreview && { linkPreview: sent.linkPreview }),
    ...(sent.relation && { relation: sent.relation }),
  }
}

/** Numbers one conversation's pending messages consecutively from `next`, in outbox order. */
export function renumber(pending: OutgoingMessage[], next: number): OutgoingMessage[] {
  return pending
    .filter((message) => !message.failed)
    .sort((a, b) => a.place - b.place)
    .map((message, at) => ({ ...message, order: next + at }))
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

/** Splits ascending `messages` at their gaps. `next` returns the `seq` that follows one. */
export function splitAtGaps(messages: Message[], next: (seq: number) => number): Message[][] {
  const ranges: Message[][] = []
  for (const [at, message] of messages.entries()) {
    if (at > 0 && message.seq === next(messages[at - 1]!.seq)) ranges.at(-1)!.push(message)
    else ranges.push([message])
  }
  return ranges
}

/**
 * Returns the sequence number before which to fetch history, or 0. A fetch is needed if there is a
 * gap, or fewer than `wanted` messages below `before`.
 */
export function nextPageToFetch(
  conversation: Conversation,
  messages: Message[],
  wanted: number,
  before = Infinity,
): number {
  const gap = findGap(
    messages.map((message) => message.seq),
    Math.min(conversation.last, before - 1),
    conversation.first,
  )
  const oldest = messages[0]?.seq ?? 0
  return gap || (messages.length < wanted && oldest > conversation.first ? oldest : 0)
}
