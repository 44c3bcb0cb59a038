// The public types of the chat client, apart from its records. Times are milliseconds since the
// Unix epoch.

import type { Capability } from './capabilities.js'
import type { Problem, SynodError } from './errors.js'
import type { FileToSend } from './files/uri.js'
import type { ConversationId } from './ids.js'
import type { LinkPreview } from './link-preview.js'
import type {
  Change,
  Conversation,
  CustomData,
  Message,
  PendingMessage,
  SeqRange,
} from './records.js'
import type { ClientStorage } from './storage/storage.js'

/** The response of `POST /v1/admin/users/{id}/sessions`. Pass it to the client unchanged. */
export interface SessionTokens {
  userId: string
  deviceId: string
  accessToken: string
  refreshToken: string
  expiresAt: string
}

export interface TokenRequest {
  /**
   * Why a token is needed: no session is stored (`start`), the current token expires soon
   * (`expiring`), or the cluster refused it (`rejected`).
   */
  reason: 'start' | 'expiring' | 'rejected'
  /**
   * A random id that lasts as long as the storage. The SDK sends it to the cluster to identify this
   * device, so most callbacks can ignore it. Keep it as secret as the token.
   */
  installationId: string
}

/**
 * A callback that gets credentials from the application's backend. It returns either a session that
 * the backend created, or a JWT from the application's token issuer.
 *
 * Return `null` if the user is no longer signed in to the application. If the callback throws, the
 * client tries again later.
 */
export type TokenProvider = (
  request: TokenRequest,
) => Promise<SessionTokens | string | null> | SessionTokens | string | null

export type ClientOptions = {
  /** The address of a node or of the load balancer, such as `https://chat.example.com`. */
  url: string
  /** Defaults to IndexedDB in browsers, and to memory elsewhere. */
  storage?: ClientStorage
  /** Node.js only: the certificate authority to trust instead of the default ones, in PEM. */
  ca?: string | Uint8Array
  /**
   * Lets a node skip a long backlog, which timelines then fetch on demand. Skipped messages cause no
   * `message` event. Defaults to true in a browser page, and to false elsewhere.
   */
  skipBacklog?: boolean
} &
  /**
   * `userId` selects the stored session, so that a page load can reuse it instead of getting a new
   * one.
   *
   * It is either the user's id in Synod, or the `sub` claim of their tokens. The two differ only if
   * the issuer is configured with a `user_claim`.
   */
  (
    | { userId: string; token: TokenProvider }
    /** Without a token callback, call `signIn` with a password. */
    | { userId?: undefined; token?: undefined }
  )

export interface SendOptions {
  /** Any JSON object of up to 8 KiB. */
  custom?: CustomData
  /** The `seq` of the message that this one answers. */
  replyTo?: number
  /**
   * The `seq` of the root of the thread that this message belongs to. Sending a message to a thread
   * does not clear the conversation's draft.
   */
  thread?: number | undefined
  /** Attachments. They are uploaded first, and an interrupted upload resumes. See also `describeFile`. */
  files?: (File | FileToSend)[]
  /**
   * The ids of up to 64 mentioned users. By convention, the text contains `@<user id>` for each of
   * them. Use `messages.update` to change them later.
   */
  mentions?: string[]
  /** Mentions every member of a group or channel. By convention the text has `@all`. Needs the capability `mention_all`. */
  mentionAll?: boolean | undefined
  /** Describes a page that the text links to. `messages.previewLink` makes one. */
  linkPreview?: LinkPreview | undefined
  /**
   * An id that makes sending idempotent: the cluster stores only one message for each device and
   * id. Defaults to a random id.
   */
  messageId?: string
}

/** The message that the user is writing in a conversation. It stays on this device. */
export interface Draft {
  text: string
  /** The `seq` of the message that it answers; 0 for none. */
  replyTo: number
  files: FileToSend[]
}

/** The pinned messages of a conversation. */
export interface PinnedMessages {
  /**
   * The pinned messages, newest first, with this user's queued pin changes applied. Messages that
   * are still being fetched are left out.
   */
  messages: Message[]
  /** The number of pinned messages, including those beyond the view's `limit`. */
  count: number
  loading: boolean
}

/**
 * The fields that `messages.update` replaces. A field that is absent keeps its value, and a field
 * that is null is removed.
 */
export interface MessageUpdate {
  text?: string
  custom?: CustomData | null
  mentions?: string[] | null
}

/**
 * The unread totals, for a badge.
 *
 * `messages` counts the unread messages that notify the user. A muted conversation adds none, and
 * one with the notification level `mentions` adds only its mentions.
 *
 * `conversations` counts the conversations that have such messages or are marked as unread. If
 * `capped` is set, the real numbers may be higher.
 */
export interface UnreadTotal {
  messages: number
  conversations: number
  capped: boolean
}

export interface UnreadSnapshot extends UnreadTotal {
  /** The cluster has never reported the total to this device. */
  loading: boolean
}

/**
 * Selects a page of a thread. Pass the previous page's `next` as `after`. `limit` is at most 100,
 * which is also the default.
 */
export interface ThreadPageOptions {
  after?: number | null | undefined
  limit?: number | undefined
}
/**
 * A page of a thread, oldest first, without deleted replies. The first page starts with the root
 * message, which has `replyCount`. `next` is null on the last page.
 */
export interface ThreadPage {
  messages: Message[]
  next: number | null
}

/**
 * A value that changes. Both functions are bound, so they can be passed directly to React's
 * `useSyncExternalStore`.
 */
export interface Observable<T> {
  /** Calls `listener` after each change, until the returned function is called. */
  subscribe(this: void, listener: (snapshot: T) => void): () => void
  /**
   * Returns the current value. It is the same object until the value changes. The value is kept up
   * to date only while there is a subscriber.
   */
  getSnapshot(this: void): T
}

export interface Loadable<T> extends Observable<T> {
  /** Resolves with a current snapshot once it is no longer `loading`, or the client is closed. */
  load(this: void): Promise<T>
}

export interface ConnectionState {
  /** While `offline` and signed in, the client keeps reconnecting and messages wait in the outbox. */
  status: 'connecting' | 'online' | 'offline'
  transport?: 'websocket' | 'webtransport' | undefined
  /**
   * Why the client is offline, if it knows: for example, an error with the code `suspended`.
   *
   * The code `unavailable` means that several attempts have found no node that can serve requests.
   * That code can also occur while the status is `online`.
   */
  error?: SynodError | undefined
}

/** Selects conversations. A field that is absent does not restrict the selection. */
export interface ConversationFilter {
  pinned?: boolean | undefined
  archived?: boolean | undefined
  /** It has unread messages, or is marked as unread. */
  unread?: boolean | undefined
  /** Only the groups on which the application's backend has put this tag. */
  tag?: string | undefined
}

/** The result of a search for conversations by name. */
export interface FoundConversations {
  /** Up to 30, most recently active first. */
  conversations: Conversation[]
  /**
   * The value to pass as `after` to continue the search. It is null if the whole list was searched.
   */
  next: string | null
  /** A part of the cluster did not answer, so matches may be missing. */
  incomplete: boolean
}

/**
 * What the operator lets users do. The value `backend` means that only the application's backend
 * may perform the action.
 */
export interface Policies {
  /**
   * Whom a user may start a direct conversation with. `contacts` means the users with whom they
   * share a group.
   */
  startDirect: 'anyone' | 'contacts' | 'backend'
  createGroup: 'anyone' | 'backend'
  setRetention: 'anyone' | 'backend'
  startEncryption: 'anyone' | 'nobody'
  /** Who sets a user's display name and avatar. */
  setProfile: 'anyone' | 'backend'
  /** Whether the cluster makes link previews, for `messages.previewLink`. */
  linkPreviews: boolean
}

export interface PolicySnapshot extends Policies {
  /**
   * True if this device has never fetched the policies. The other fields then have the cluster's
   * default values.
   */
  loading: boolean
}

export interface ConversationList {
  /**
   * The top of the list, most recently active first.
   *
   * Up to 100 older pinned conversations are appended. They are not appended if the filter sets
   * `pinned`, or if it selects the unread or the archived conversations.
   */
  conversations: Conversation[]
  /** The outbox of all conversations, oldest first. */
  pending: PendingMessage[]
  /** Entries of this window have yet to be fetched. */
  loading: boolean
  /**
   * The list has more entries after `conversations`. This can be true even if `conversations` is
   * empty.
   */
  hasMore: boolean
}

/** A window on the conversation list, which starts with 30 entries. All functions are bound. */
export interface ConversationWindow extends Loadable<ConversationList> {
  /** Extends the window by 30 entries, unless it is `loading`. Resolves like `load`. */
  loadMore(this: void): Promise<ConversationList>
}

/** The text so far of an answer that is being streamed. It is never stored. */
export interface PartialMessage {
  conversation: ConversationId
  sender: string
  messageId: string
  text: string
}

/** Show `messages`, then `partials`, then `pending`. */
export interface TimelineSnapshot {
  conversation: Conversation
  /**
   * The messages, oldest first and without a gap. This user's queued edits, deletions and reactions
   * are already applied.
   *
   * A handshake that changes the encryption keys is included if it has `newDevices`.
   */
  messages: Message[]
  partials: PartialMessage[]
  /** Own messages that the cluster has not acknowledged, including refused ones. */
  pending: PendingMessage[]
  /**
   * Changes to the group, such as added members. Show each after the message whose `seq` is the
   * change's `after`.
   */
  changes: Change[]
  /**
   * The number of replies to each thread root in `messages`, keyed by the root's `seq`. While
   * `hasNewer` is true, the numbers may be out of date.
   */
  replyCounts: Record<number, number>
  /** The `seq` of the oldest unread message, if it is among `messages`. It advances as they are read. */
  firstUnread: number | undefined
  /** The other users who are typing. */
  typing: string[]
  /** Messages of this window have yet to be fetched. */
  loading: boolean
  hasOlder: boolean
  /** The window ends before the newest message. `partials` and `pending` are then empty. */
  hasNewer: boolean
}

export interface TimelineOptions {
  /**
   * The number of messages that the window starts with, and that each `loadOlder` and `loadNewer`
   * adds. Defaults to 50.
   */
  pageSize?: number
  /**
   * The most messages in a snapshot. When the window grows beyond this, messages are dropped from
   * its other end. Defaults to 1,000.
   */
  maxMessages?: number
  /**
   * Where the window starts. Defaults to `end`.
   *
   * With `unread`, the window starts around the first unread message. It also stops following new
   * messages when they would push the first unread message out of the window.
   */
  start?: 'end' | 'unread'
  /**
   * Returns true for a deleted message that the application does not show.
   *
   * The window leaves out long runs of such messages, as it does with edits and reactions, so that
   * they do not take the place of visible messages.
   */
  hidesDeleted?: (
    message: Message,
    context: Pick<TimelineSnapshot, 'conversation' | 'changes'>,
  ) => boolean
}

/**
 * A window on one conversation: a range of its messages that can be extended and moved. The methods
 * do not use `this`, so they can be passed as callbacks.
 */
export interface Timeline extends Loadable<TimelineSnapshot> {
  /** Extends the window backwards. Resolves like `load`. */
  loadOlder(this: void): Promise<TimelineSnapshot>
  /** Extends the window forwards. Resolves like `load`. */
  loadNewer(this: void): Promise<TimelineSnapshot>
  /** Moves the window to a message, or without `seq` to the end. Resolves like `load`. */
  jumpTo(this: void, seq?: number): Promise<TimelineSnapshot>
  /** Marks the conversation as read if the window has its newest message. Like `markSeen`, it also removes `markedUnread`. */
  markRead(this: void): void
  /**
   * Marks the messages from `first` to `last` as read, and returns the `seq` up to which nothing is
   * unread. It may be called on every scroll event.
   *
   * It does nothing while an earlier message is unread, because a conversation has a single read
   * cursor, which cannot skip a message.
   */
  markSeen(this: void, first: number, last: number): number
}

export interface ThreadSnapshot {
  conversation: Conversation
  /**
   * The thread's first message. It is undefined until it is fetched, and stays undefined if it has
   * expired or was sent before this user joined.
   */
  root: Message | undefined
  /** The newest 1,000, oldest first, without deleted ones. */
  replies: Message[]
  /** Own replies that the cluster has not acknowledged. */
  pending: PendingMessage[]
  /** Replies are being fetched. */
  loading: boolean
  /**
   * Whether there may be further replies, because a part of the history after the thread's root has
   * not been fetched.
   */
  hasMore: boolean
}

/** A message and the replies in its thread. All functions are bound. */
export interface Thread extends Loadable<ThreadSnapshot> {
  /** Fetches up to 1,000 further messages of the conversation. Resolves like `load`. */
  loadMore(this: void): Promise<ThreadSnapshot>
}

/** The members other than the sender who have received a message, and those of them who have read it. */
export interface MessageReceipts {
  deliveredTo: string[]
  readBy: string[]
}

export interface Presence {
  user: string
  online: boolean
  /** 0 if the user was never online. */
  lastSeen: number
  /**
   * False if this user may not see the other user's presence. The other fields are then
   * meaningless.
   */
  allowed: boolean
  /**
   * Set, together with `allowed: false`, while the presence is unknown because the node has no
   * capacity to watch this user. The client asks again by itself.
   */
  pending?: true
}

/**
 * A change to a message. `message` is the message after the change, or undefined if this device
 * does not have the message.
 */
export interface MessageChangeEvent {
  conversation: ConversationId
  seq: number
  by: string
  message: Message | undefined
}

/**
 * The upload progress of a pending message's files. Each fraction is the uploaded bytes divided by
 * the total bytes, so it ranges from 0 to 1.
 */
export interface UploadProgress {
  messageId: string
  /** The uploaded fraction of all of the message's files together. */
  fraction: number
  /** The position in `files` of the file that is being uploaded. Those before it are complete. */
  fileIndex: number
  fileFraction: number
}

/** Event names and their payloads. Every tab gets every event. */
export interface ClientEvents {
  /**
   * A message from another device arrived. `own` is true if that device is this user's. Messages
   * that are loaded from the history cause no event.
   */
  message: { message: Message; own: boolean }
  /** The cluster acknowledged a message of this device. */
  sent: { message: Message }
  updated: MessageChangeEvent & { text: string }
  deleted: MessageChangeEvent
  /** An empty `reaction` removes the user's reaction. */
  reaction: MessageChangeEvent & { reaction: string }
  /**
   * The text so far of a streamed answer. An empty `text` means that the answer was withdrawn, or
   * that a reader has asked its writer to stop.
   */
  partial: PartialMessage
  typing: { conversation: ConversationId; user: string; typing: boolean }
  presence: Presence
  /**
   * All other members have received the messages up to `delivered`, and have read those up to
   * `read`, except the ones in `unreadable`. Channels never have this event.
   */
  receipt: { conversation: ConversationId; delivered: number; read: number; unreadable: SeqRange[] }
  /**
   * A conversation was added, changed or left.
   *
   * With the type `changed`, `change` describes the change, which may also be a pin. The type
   * `left` is also used when the user was removed or the group was deleted.
   */
  conversation: { type: 'added' | 'changed' | 'left'; conversation: Conversation; change?: Change }
  progress: UploadProgress
  connection: ConnectionState
  /** A user signed in or out, possibly in another tab. `userId` is undefined after a sign-out. */
  session: { userId: string | undefined }
  /**
   * A failure that cannot be reported to a caller, because no call is waiting for the result. If
   * there is no listener for this event, the error is logged.
   */
  error: Error
}

export interface SearchOptions {
  /** Searches only this conversation. If it is encrypted, the cluster does not learn the query. */
  conversation?: ConversationId | undefined
  /** Searches only the stored messages, so that the cluster does not learn the query. */
  deviceOnly?: boolean
  /** Stops the search on the device, which then rejects with the signal's reason. */
  signal?: AbortSignal
  /** The `next` of the previous result for the same query. */
  after?: SearchCursor | undefined
}

/**
 * The position at which a search continues. Treat it as opaque: its fields may change in any
 * version.
 */
export interface SearchCursor {
  /** The oldest message that was returned. */
  last: Pick<Message, 'at' | 'conversation' | 'seq'>
  /**
   * The `before` parameter with which to request the cluster's current page of results. It is null
   * once the cluster's last page has been read.
   */
  before: string | null
  /** The matches on the cluster's current page that have already been returned. */
  returned: string[]
}

export interface SearchResult {
  /** Up to 50, newest first. */
  messages: Message[]
  /** Set if there may be older matches. */
  next?: SearchCursor
  /**
   * How completely the cluster searched the unencrypted conversations. `skipped` means that
   * `deviceOnly` was set.
   *
   * Unless the value is `complete`, the result may lack messages that this device has not stored.
   */
  server: 'complete' | 'incomplete' | 'unavailable' | 'skipped'
  /**
   * Set if the search is `incomplete` because the cluster is still indexing a large history. Search
   * again: each new search finds older messages.
   */
  indexing?: true
  /** Why the cluster's search is `unavailable`. */
  error?: SynodError
}

export interface MemberVerification {
  userId: string
  /**
   * - `unapproved`: the user is verified, but has a device that they have not approved. Either that
   *   device is in this conversation, which pauses sending, or the warning about it has not been
   *   dismissed.
   * - `changed`: the user's identity has changed since they were verified, or the verification
   *   names no identity. This pauses sending too.
   */
  state: 'unverified' | 'verified' | 'unapproved' | 'changed'
  devices: string[]
}

export interface Verifications {
  /**
   * The other users in an encrypted conversation, ordered by id. Only users who have a device or
   * are verified are listed. Empty while this device has no keys.
   */
  members: MemberVerification[]
  /**
   * True if all of `members` are verified, every device is approved, and there is no warning. Show
   * the conversation as verified only if this is true.
   */
  verified: boolean
  loading: boolean
}

export interface IdentityStatus {
  /**
   * The state of this device.
   *
   * - `superseded`: another device has reset the identity, so this one needs approval again.
   * - `unknown`: the cluster has not answered yet.
   */
  state: 'unknown' | 'approved' | 'unapproved' | 'superseded'
  /** Set while this device needs approval. It is a secret: show it to the user, who types it on an approved device. */
  approvalCode?: string | undefined
  /** This user's devices that can decrypt, as the cluster last listed them. */
  devices: { deviceId: string; approved: boolean }[]
  loading: boolean
}

/**
 * This user's identity key. Contacts verify this key, and it signs the devices that the user
 * approves.
 *
 * A user's first device is approved at once, and so is a device that unlocks the key backup. All
 * functions are bound, so they can be passed as callbacks.
 */
export interface Identity extends Loadable<IdentityStatus> {
  /** Asks the cluster for this user's devices now. */
  refresh(this: void): Promise<IdentityStatus>
  /**
   * Approves the device that shows `code`, and gives it the identity key. Rejects with
   * `wrong_approval_code`, or with `device_not_approved` if this device is not approved itself.
   */
  approve(this: void, code: string): Promise<void>
  /**
   * Resolves once this device is approved. It polls the cluster every two seconds, so call it only
   * while the application is showing the approval code.
   */
  approved(this: void, signal?: AbortSignal): Promise<void>
  /** Creates a new identity, in which only this device is approved. Contacts who verified this user are warned, and must verify again. */
  reset(this: void): Promise<void>
}

export interface KeyBackupStatus {
  /**
   * The state of the backup.
   *
   * - `none`: the user has no backup.
   * - `locked`: the user has a backup, but this device lacks its recovery key.
   * - `unknown`: the cluster has not answered yet.
   */
  state: 'unknown' | 'none' | 'locked' | 'active'
  /** This device stopped using a backup, because another device replaced or deleted it. */
  stopped?: 'replaced' | 'deleted' | undefined
  /** The number of entries that wait to be uploaded. */
  pending: number
  /** The backup contains everything that this device has decrypted. */
  uploaded: boolean
  /** From 0 to 1 while a restore runs. */
  restoreProgress?: number | undefined
  /** The number of messages that the backup made readable on this device, including edits and reactions. */
  restored: number
  /** The number of entries that could not be decrypted, and were skipped. */
  damaged: number
  /** Why the background work last failed, such as `quota_exceeded` or `unavailable`. It is retried. */
  problem?: Problem | undefined
  /** True while the state is `unknown` and the client is asking the cluster for it. */
  loading: boolean
}

/** The backup of this user's encrypted history, identity key and verifications, which the cluster cannot read. All functions are bound. */
export interface KeyBackup extends Loadable<KeyBackupStatus> {
  /** Creates the backup and returns its recovery key, which is stored nowhere. Rejects with `conflict` if one exists. */
  create(this: void): Promise<string>
  /**
   * Gives this device the backup's recovery key. The device then restores the backup and uploads to
   * it, in the background.
   *
   * Rejects with `invalid_request` for a malformed key, with `wrong_recovery_key` for a wrong one,
   * or with `not_found` if there is no backup.
   */
  unlock(this: void, recoveryKey: string): Promise<void>
  /** Resolves once no restore is running, or once the client is closed. */
  restored(this: void): Promise<KeyBackupStatus>
  /** Like `create`, but discards any existing backup. The new one starts with what this device has. */
  replace(this: void): Promise<string>
  /** Deletes the backup from the cluster. Devices keep their messages. */
  delete(this: void): Promise<void>
  /**
   * Asks the cluster now whether the backup exists. While the status has subscribers, this happens
   * automatically, at most once a minute.
   */
  refresh(this: void): Promise<void>
  /**
   * Whether `signOut` would erase decrypted messages that are not in the backup. It first waits up
   * to ten seconds for pending uploads. Other devices of the user may have the messages too.
   */
  wouldLoseHistory(this: void): Promise<boolean>
}

export type Role = 'owner' | 'admin' | 'member'
export interface Member {
  userId: string
  role: Role
}
/** Who posts in a channel: its owners and admins, or every member. It is fixed at creation. */
export type Posting = 'admins' | 'members'
export interface Group {
  groupId: string
  conversationId: ConversationId
  kind: 'group' | 'channel'
  /** Applies to a channel; `admins` if it is absent. */
  posting?: Posting | undefined
  name: string
  /** The members. For a channel, this has only the owners and admins. */
  members: Member[]
  memberCount: number
  /** This user's role. */
  role: Role
  /** What this user may do in the group. */
  capabilities?: Capability[] | undefined
  /** The application's backend owns the group. */
  managed?: boolean
  tags?: string[]
  /** The version of the group's picture; absent without one. */
  avatar?: string
  custom?: CustomData
}
/**
 * A page of members, in ascending order of their ids. `next` is the value to pass as `after` for
 * the next page, or null on the last page.
 */
export interface MemberPage {
  members: Member[]
  next: string | null
}
/** The ids of banned users, in ascending order. `next` is as in `MemberPage`. */
export interface BanPage {
  users: string[]
  next: string | null
}
/** `users` are the ids of the blocked users, sorted. */
export interface BlockList {
  users: string[]
  loading: boolean
}
/** A public profile. `displayName` may be empty. `avatar` is the version of the image, and absent without one. */
export interface User {
  userId: string
  displayName: string
  avatar?: string | undefined
  custom?: CustomData
}
/** A session of this user. Its times are in RFC 3339. */
export interface Device {
  deviceId: string
  deviceName: string
  createdAt: string
  lastSeen: string
  current: boolean
}
export interface Settings {
  hideRead: boolean
  hidePresence: boolean
}
