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

/**
 * Parses custom data. Returns undefined unless the text is a JSON object within the nesting limit.
 * Invalid text is possible because a member can put anything into an encrypted message.
 */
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
  /**
   * The reaction came from a device that `user` has not approved, so it may not really be from that
   * user. Do not show it.
   */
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

/**
 * Marks an encrypted message as an edit of another message, or as a reaction to it. `seq`, `sender`
 * and `messageId` identify that other message, the target.
 */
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

/**
 * The device that signed an encrypted message. `key` is its signature key, in hexadecimal.
 *
 * `check` says whether the sender's identity had approved the device. Its values are those of the
 * `SignerCheck` enum in `frames.proto`.
 */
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
 *
 * Messages are only decrypted on delivery. One that was fetched from the history and has not been
 * delivered yet is therefore `before` too, and may still become `opened`.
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

/**
 * @internal Whether the message is a relation: an encrypted edit or reaction. If this device has no
 * keys to decrypt the message, it has to rely on the sender's `silent` flag.
 */
export function isRelation({ relation, silent, encryption }: Message): boolean {
  return (
    relation !== undefined ||
    (silent === true && (encryption === 'before' || encryption === 'gone'))
  )
}

/**
 * Whether the message is a handshake or a relation. Such a message is never shown as a preview, and
 * never counts as unread.
 */
export function isControl(message: Message): boolean {
  return isHandshake(message) || isRelation(message)
}

/** The most messages that can be pinned in one conversation. */
export const PINS_MAX = 50

/** The size of the largest file that is cached for offline use. */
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
  /** The other side of the conversation as this user sees it. Send a reply to this peer. */
  peer: Peer
  /** The id that the sender chose. */
  messageId: string
  /** When the cluster stored it. */
  at: number
  text: string
  custom?: CustomData | undefined
  /** The application's backend sent it as a notice. A user cannot set this. */
  system?: boolean | undefined
  /** The `seq` of the message that this message replies to, or 0 if it is not a reply. */
  replyTo: number
  /** The `seq` of the root of its thread. */
  thread?: number | undefined
  /**
   * The number of replies in this message's thread at the time that the cluster sent this copy. For
   * the current number, use a timeline's `replyCounts`.
   */
  replyCount?: number | undefined
  /** The URIs of its attachments, for `files.download`. */
  uris: string[]
  /** Describes the assets among `uris`. */
  attachments?: Attachment[] | undefined
  /**
   * The mentioned users, sorted. Absent if there are none. In an encrypted message, nothing checks
   * that they are members of the conversation.
   */
  mentions?: string[] | undefined
  /** It mentions every member, as `@all` does. In an encrypted message, nothing checks that the sender may do that. */
  mentionAll?: boolean | undefined
  linkPreview?: LinkPreview | undefined
  /** Greater than 0 if it was edited. */
  edits: number
  deleted: boolean
  /**
   * The owner or admin who deleted this message, if it was another member's message. It is set only
   * on a device that had the message before the deletion.
   */
  deletedBy?: string | undefined
  reactions: Reaction[]
  /**
   * The encryption status; absent for plaintext.
   *
   * An encrypted conversation can contain plaintext messages from before its first handshake.
   * Nothing proves who wrote those, so where the author matters, act only on messages that are
   * `opened`.
   */
  encryption?: EncryptionStatus
  /**
   * For a handshake, the devices that it added, apart from this device. Announce them to the user.
   */
  newDevices?: NewDevice[] | undefined
  /**
   * The message claims to be from a verified contact or from this user, but was written or edited
   * by a device that this person is not known to have approved.
   *
   * A node can create such a device, so do not assume that the person wrote the message.
   */
  unapprovedDevice?: boolean | undefined
  /**
   * @internal The device that signed the message. Absent if this device sent the message, or if the
   * signer was not recorded when the message was decrypted.
   */
  signer?: Signer | undefined
  /** @internal The device that signed the edit whose text the message now shows. */
  editSigner?: Signer | undefined
  /**
   * @internal For each encrypted reaction to this message, the user who reacted and the device that
   * signed the reaction.
   */
  reactionSigners?: { user: string; signer: Signer }[] | undefined
  /**
   * @internal Set if the message is an encrypted edit or reaction. Timelines hide such a message,
   * and apply it to its target.
   */
  relation?: Relation | undefined
  /**
   * @internal Whether the sender marked the ciphertext as a relation (an encrypted edit or
   * reaction). The mark is not authenticated.
   */
  silent?: boolean | undefined
  /**
   * @internal Set if the conversation's history was rewritten, and the device already had this
   * encrypted message before the rewrite.
   */
  isRepeated?: boolean | undefined
  /**
   * @internal The encoded plaintext of the message. It is set only until the store moves it to the
   * separate table of plaintexts.
   */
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
  /**
   * The user or group that the conversation is with. For a channel, this is `group(groupId)`, as
   * for a group.
   */
  peer: Peer
  kind: 'direct' | 'group' | 'channel'
  /** The group's name, or the other user's id. */
  title: string
  /** The group has no name, so `title` is its id. */
  unnamed?: boolean | undefined
  /**
   * The number of members. The cluster does not announce joins in a channel, so a channel's count
   * is only as recent as the last fetch of its list entry or the last `groups.get`.
   */
  memberCount: number
  /**
   * Who may post in a channel. It is unknown until the channel's list entry or group has been
   * fetched.
   */
  posting?: Posting | undefined
  /** Whether this user may send messages. In a channel, it is false until that is known. */
  canPost: boolean
  /**
   * What this user may do in the conversation, as the cluster last reported it. It is absent before
   * the first report, so use `can` instead of reading it directly.
   */
  capabilities?: Capability[] | undefined
  /**
   * The application's backend owns the group. Conversation lists leave such a group out until it
   * has a message.
   */
  managed?: boolean | undefined
  /** The backend's labels on the group, by which a list can be filtered; absent for none. */
  tags?: string[] | undefined
  /** The version of the group's picture, for `groups.avatar`; absent without one. */
  avatar?: string | undefined
  /** The ids of the members besides this user. Only set for a group of up to four members. */
  otherMembers?: string[] | undefined
  /** This user's role. In a group, it is unknown until `groups.get` is called or the role changes. */
  role?: Role | undefined
  /** The seconds after which messages expire; absent if they are kept. */
  retention?: number | undefined
  custom?: CustomData | undefined
  /**
   * The first visible sequence number. Earlier messages have expired, were sent before this user
   * joined, or were deleted by this user.
   */
  first: number
  /** The highest known sequence number; 0 before the first message. */
  last: number
  /** The last message. In an encrypted conversation, it is never a plaintext message. */
  lastMessage?: Message | undefined
  /** When the last message was sent, or when this user joined if that was later. */
  at: number
  /** This user's read cursor. */
  read: number
  /**
   * The number of other users' messages after `read`. Messages that were imported, or sent before
   * this user joined, are not counted.
   */
  unread: number
  /** The cluster stopped counting, so there may be more than `unread`. */
  unreadCapped?: boolean | undefined
  /**
   * How many of the unread messages mention this user. In an encrypted conversation, only the
   * messages that this device has decrypted are counted.
   */
  mentions: number
  /** All other members have received this user's messages up to this sequence number. */
  deliveredToAll: number
  /**
   * All other members have read this user's messages up to this sequence number. The messages in
   * `unreadable` are an exception, and do not count as read. To get the state of one message, use
   * `deliveryState`.
   */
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
  /**
   * The user deleted the conversation for themselves and nobody has written since, so lists leave
   * it out.
   */
  hidden?: boolean | undefined
  /** The `seq` of each pinned message, ascending. `messages.pins` returns the messages. */
  pins?: number[] | undefined
  /** Whether the user has pinned the conversation to the top of their list. */
  pinned?: boolean | undefined
  /** The user has archived the conversation. It stays archived when messages arrive. */
  archived?: boolean | undefined
  /** This user is no longer a member. */
  left: boolean
  /** The conversation is end-to-end encrypted. */
  encrypted?: boolean
  /** The user requested encryption: no more plaintext is sent, unless `encryption.cancel` is called. */
  encryptionRequested?: boolean
  /** How many requests for encryption were refused or cancelled on this device. */
  endedEncryptionRequests?: number
  /**
   * The request for encryption is waiting, because no other member has a device that can decrypt.
   */
  encryptionStalled?: boolean
  /**
   * Set if the cluster refused the request for encryption. Messages fail with this problem until
   * `encryption.cancel` or `encryption.enable` is called.
   */
  encryptionRefused?: Problem | undefined
  /**
   * The users who cause sending to be paused. While this is set, messages wait in the outbox.
   *
   * Sending is paused only in a conversation with a verified user. A verified user is listed if
   * their identity has changed, or if they have an unapproved device in the conversation. This
   * device's own user is also listed if they have an unapproved device in the conversation.
   */
  pausedBy?: string[] | undefined
  /**
   * The unapproved devices that belong to the verified users or to this user. This device may have
   * seen them in this conversation or in another.
   *
   * A device stays in this list until it is approved or `encryption.dismissWarnings` is called.
   */
  unapprovedDevices?: UnapprovedDevice[] | undefined
  /** @internal The read cursor as the cluster last reported it. */
  acknowledgedRead?: number | undefined
  /**
   * @internal No message up to this seq counts as unread.
   *
   * This is the conversation's last seq at a time when the cluster reported an unread count of 0.
   * The messages from before this user joined are therefore not counted either.
   */
  noUnreadUpTo?: number | undefined
  /** @internal Number of the last applied change. */
  changes: number
  /** @internal The order number that the next message of this device gets. */
  nextOrder: number
  /**
   * @internal Whether the conversation's entry has been fetched from the cluster's list. If so,
   * `read` includes what the user has read on other devices.
   */
  listed?: boolean
  /**
   * @internal The generation of the stored conversation list in which this conversation's entry was
   * fetched.
   *
   * A new generation starts whenever the list is loaded again from its first page. Absent if the
   * entry is out of date.
   */
  generation?: number | undefined
  /**
   * @internal The number of the last change that was included in the conversation's fetched list
   * entry.
   */
  listedChanges?: number | undefined
  /**
   * @internal The last sequence number that was delivered. If messages up to this seq are delivered
   * again, they must not cause another event.
   */
  announced?: number
  /**
   * @internal Set if the history was rewritten after the conversation had become encrypted. It
   * holds the highest values of `last` and `read` from before the rewrite.
   */
  beforeRewrite?: { last: number; read: number } | undefined
  /** @internal When this device last received the channel's head, by the local clock. */
  headAt?: number | undefined
  /**
   * @internal Set if this device has missed changes (such as edits) in a channel.
   *
   * A node can send a `ChannelHead` instead of the channel's backlog, and the device then never
   * receives the changes up to that head. This field holds the last seq and the last change number
   * of the most recent head that skipped any changes.
   */
  skipped?: { seq: number; change: number } | undefined
  /** @internal The number of the conversation's last change that `role` and `canPost` reflect. */
  roleAsOf?: number | undefined
}

/**
 * A conversation's head: its latest seq, which a node sends instead of a backlog. The connection
 * then receives only the messages after `last`, and timelines fetch the earlier ones.
 */
export interface Head {
  conversation: ConversationId
  last: number
}

/**
 * A channel's head. Besides the messages up to `last`, the connection also skips the changes up to
 * `lastChange`.
 */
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

/** A message of this user that the cluster has not acknowledged. */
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
  /** The message's files. A file's `uri` is set once the file has been uploaded. */
  files: (MediaInfo & { name: string; type: string; size: number; uri?: string | undefined })[]
  /** When it was queued. */
  at: number
  /**
   * A `queued` message was never attempted. A `sending` one may already be stored by the cluster,
   * and so cannot be discarded.
   */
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

/**
 * Sets the `peer` of a direct message to the other user, as seen by `me`. A node sets it to the
 * message's recipient, which for an incoming message is `me`.
 */
export function withOwnPeer(message: Message, me: string): Message {
  return message.peer.kind === 'direct' && message.sender !== me
    ? { ...message, peer: { kind: 'direct', name: message.sender } }
    : message
}

/**
 * @internal Whether the message's conversation id is that of a direct conversation between two
 * other users, neither of whom is `me`.
 */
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
  /**
   * Whether the cluster may already have stored this message. If so, retries must use the same id
   * and order number.
   */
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
 * A change to a conversation or one of its messages, numbered per conversation.
 *
 * `after` is the conversation's last sequence number at the time of the change. A `role` is 1 for a
 * member, 2 for an admin and 3 for the owner. Fields that an edit omits stay unchanged in the
 * message, and a `custom` of null removes the custom data. See also `isByBackend`.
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
    // This message may not directly follow the last known one. For example, the response to this
    // device's own send can arrive before the backlog of earlier messages. Count the messages in
    // between as unread, as is done for the messages before a channel's head.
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

/**
 * Advances the read cursor to `seq`, which the user has read on this or another device.
 *
 * `passed` is the number of unread messages that the caller knows the cursor moves past, and
 * `mentioned` is the number of mentions among them. The true numbers may be higher.
 */
export function withRead(old: Conversation, seq: number, passed = 0, mentioned = 0): Conversation {
  if (seq <= old.read) return old
  // If the cluster stopped counting (`unreadCapped`), `unread` covers only the newest messages.
  // Reading older messages therefore does not reduce it.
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
    // Hide the conversation if no message follows `seq`. It must also stay hidden if only
    // handshakes follow, but only the cluster knows whether that is so. So if the cluster's list
    // entry already reported the conversation as hidden for this `seq`, keep that.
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

/** @internal Sets the fields that are fixed when a conversation is created. */
export function withKind(
  old: Conversation,
  kind: Conversation['kind'],
  posting = old.posting,
): Conversation {
  if (old.kind === kind && old.posting === posting) return old
  return withCanPost({ ...old, kind, posting })
}

/**
 * Advances a conversation to a head that a node has sent.
 *
 * The device does not know the messages that the head skips. Until the conversation's list entry is
 * fetched, all of them count as unread, unless they may have been sent before the user joined.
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

/**
 * Sets this user's role and capabilities as they were after the change numbered `asOf`, unless
 * newer values are already known.
 */
export function withRole(
  old: Conversation,
  role: Role,
  asOf: number,
  capabilities = old.capabilities,
): Conversation {
  if (asOf < (old.roleAsOf ?? 0)) return old
  return withCanPost({ ...old, role, roleAsOf: asOf, ...(capabilities && { capabilities }) })
}

/**
 * @internal Whether this user's role in a channel has to be fetched. That is the case if the role
 * is unknown, or if this device has missed changes that may have altered it.
 */
export function needsRole({ kind, left, roleAsOf, skipped }: Conversation): boolean {
  return kind === 'channel' && !left && (roleAsOf ?? -1) < (skipped?.change ?? 0)
}

/**
 * Merges the local unread count (`old`) with the one in the cluster's list entry (`listed`).
 *
 * The entry's count is used unless the local count is more recent. That is so if the user has read
 * something that is not confirmed yet, or if a message arrived after the cluster built the entry.
 */
function mergedUnread(old: Conversation, listed: Conversation): number {
  if (old.read <= listed.read && old.last <= listed.last) return listed.unread
  // If no list entry was fetched before, the local count covers only the messages that were
  // delivered to this device, and may be too low. In that case, use the larger of the two counts.
  const unread = old.listed
    ? old.unread + Math.max(0, listed.last - old.last)
    : Math.max(old.unread, listed.unread)
  const last = Math.max(old.last, listed.last)
  return Math.max(
    0,
    Math.min(unread, listed.unread + last - listed.last, last - Math.max(old.read, listed.read)),
  )
}

/**
 * Merges the local count of mentions with the list's.
 *
 * The cluster cannot count encrypted mentions, so the local count is used for those. Otherwise, as
 * in `mergedUnread`, the more recent of the two counts is used.
 */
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
  // The entry may lack changes, such as edits, that this device has already applied. Its
  // `lastMessage` may then be out of date, so do not use it as the preview. The node does not send
  // those changes again, so nothing would correct the preview.
  const lacksChanges = listed.changes < old.changes
  const isBehind =
    listed.last < old.last || lacksChanges || (lastMessage !== undefined && isControl(lastMessage))
  const unread = mergedUnread(old, listed)
  // In an encrypted conversation, do not trust an unread count of 0 from the cluster. The cluster
  // leaves a message out of the count if its sender claims that it is only an edit or a reaction,
  // and cannot check that claim.
  const hasNoUnread =
    listed.unread === 0 && !listed.unreadCapped && !listed.encrypted && !old.encrypted
  const unexpired = (old.lastMessage?.seq ?? 0) >= listed.first ? old.lastMessage : undefined
  const { capabilities, managed, tags, avatar, otherMembers } = listed
  const settings = { capabilities, managed, tags, avatar, otherMembers }
  // Detect that a deleted history has come back. This happens when a user deletes a channel's
  // history for themselves, leaves the channel, and joins it again.
  const isRestored = listed.kind === 'channel' && (listed.clearedUpTo ?? 0) < (old.clearedUpTo ?? 0)
  return {
    ...withKind({ ...old, ...settings }, listed.kind, listed.posting),
    ...(capabilities && { canPost: capabilities.includes('post') }),
    // Do not let a node change the peer of an encrypted conversation. With a different peer, what
    // the user writes here would go to another conversation.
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
    // Normally there cannot be more mentions than unread messages. But if the cluster stopped
    // counting unread messages (`unreadCapped`), it has still searched further back for mentions,
    // so `mentions` may exceed `unread`.
    mentions: Math.min(listed.unreadCapped ? Infinity : unread, mergedMentions(old, listed)),
    deliveredToAll: Math.max(old.deliveredToAll, listed.deliveredToAll),
    readByAll: Math.max(old.readByAll, listed.readByAll),
    unreadable: listed.readByAll > old.readByAll ? listed.unreadable : old.unreadable,
    acknowledgedRead: Math.max(old.acknowledgedRead ?? 0, listed.read),
    first: isRestored ? listed.first : Math.max(old.first, listed.first),
  }
}

/**
 * Merges two copies of a message. A history page that was read before a change may arrive after
 * that change, and its copy of the message must not undo the change.
 */
export function mergeCopies(old: Message | undefined, received: Message): Message {
  if (!old) return received
  const chain = received.chain || old.chain
  // If this device has processed the message as a handshake, keep the result, even if a node sends
  // something else under the same sequence number.
  const handshake = [old, received].find(hasNotice) ?? (isHandshake(old) && old)
  if (handshake) return { ...handshake, chain }
  if (received.deleted && !old.deleted)
    return { ...received, chain, ...(old.relation && { relation: old.relation }) }
  // A decrypted message keeps its status and content, whatever a node sends later.
  const isSettled = old.encryption === 'opened'
  // A plaintext copy must not replace an encrypted one. Nor may it replace a copy that has more
  // edits.
  const isStale = !received.encryption && (old.encryption || old.edits > received.edits)
  const latest = old.deleted || isSettled || isStale ? old : received
  return { ...latest, chain }
}

/**
 * Whether the message is a handshake that is shown to the user as a notice, because it adds devices
 * or is invalid.
 */
function hasNotice({ newDevices, encryption }: Message): boolean {
  return newDevices !== undefined || encryption === 'invalid'
}

/**
 * Whether two copies with the same sequence number are different messages. This means that the
 * cluster was restored from a backup, and the local history no longer matches the cluster's.
 *
 * A message that this user sent has no `chain` until a node delivers it.
 */
export function hasDiverged(old: Message | undefined, received: Message): boolean {
  if (!old) return false
  if (old.chain && received.chain) return old.chain !== received.chain
  // At least one copy has no hash chain value, so compare the message ids instead.
  //
  // Never report divergence here if either copy is a handshake. Divergence discards the stored
  // history, so a node could hide a handshake from the user by sending another message with the
  // same seq.
  const hasHandshake = [old, received].some((copy) => isHandshake(copy) || hasNotice(copy))
  return !hasHandshake && old.messageId !== received.messageId
}

/** @internal Whether the conversation is encrypted, or was before its history was rewritten. */
export function wasEncrypted({ encrypted, beforeRewrite }: Conversation): boolean {
  return encrypted === true || beforeRewrite !== undefined
}

/**
 * @internal Whether a message must not be presented as new, because it may be a replay or a forgery
 * that followed a rewrite of the conversation's history.
 *
 * Any node can claim that it has lost an encrypted conversation's history. The node could then
 * deliver an old message again, or deliver plaintext of its own with a sequence number from before
 * encryption began.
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

/**
 * Converts the queued messages that are edits or reactions into `MessageOp`s, and leaves out all
 * others. In an encrypted conversation, edits and reactions are queued and sent as messages.
 */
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
  // The message may already be marked as deleted, because the conversation list or a history page
  // can show a deletion before the change for it arrives.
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

/**
 * Whether a change may be applied to a message.
 *
 * A node could forge a change, so a change may not alter the content of an encrypted message. Only
 * a relation, which is itself encrypted, may do that. Nothing may alter a handshake.
 */
export function mayChange({ what }: Change, message: Message): boolean {
  return (
    !message.encryption || (what.kind === 'deleted' && !isHandshake(message) && !hasNotice(message))
  )
}

/** Converts an outgoing message that the cluster has accepted into a stored `Message`. */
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
 * Finds the newest gap in `seqs`, searching down from `last`, and returns the sequence number just
 * above that gap.
 *
 * Returns 0 if no seq is missing between the oldest of `seqs` and `last`. If `seqs` is empty,
 * everything from `first` to `last` is the gap, and the result is 0 only if that range is empty
 * too.
 */
export function findGap(seqs: number[], last: number, first: number): number {
  let expected = last
  for (const seq of [...seqs].sort((a, b) => b - a)) {
    if (seq < expected) return expected + 1
    expected = Math.min(expected, seq - 1)
  }
  return seqs.length === 0 && last >= first ? last + 1 : 0
}

/**
 * Splits `messages`, which are in ascending order, wherever a message is missing. `next` returns
 * the `seq` that should follow a given `seq`.
 */
export function splitAtGaps(messages: Message[], next: (seq: number) => number): Message[][] {
  const ranges: Message[][] = []
  for (const [at, message] of messages.entries()) {
    if (at > 0 && message.seq === next(messages[at - 1]!.seq)) ranges.at(-1)!.push(message)
    else ranges.push([message])
  }
  return ranges
}

/**
 * Returns the sequence number before which history must be fetched, or 0 if no fetch is needed.
 *
 * `messages` are the messages that the device has below the sequence number `before`. A fetch is
 * needed if they have a gap, or if there are fewer than `wanted` and the conversation has older
 * ones.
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
