// The chat client for browsers and Node.js. Start with `createClient`.

export type { Account } from './api/account.js'
export type { Blocks } from './api/blocks.js'
export type { MessageRef } from './api/context.js'
export type { Encryption } from './api/encryption.js'
export type { Groups } from './api/groups.js'
export type { Inbox } from './api/inbox.js'
export type { Messages } from './api/messages.js'
export { can, type Capability } from './capabilities.js'
export { createClient, type Client } from './client.js'
export { closeCodeBlock } from './code-blocks.js'
export { SynodError, type Problem } from './errors.js'
export type { DownloadOptions, Files } from './files/files.js'
export { describeFile, openPicture, type FileUrl, type Picture } from './files/inspect.js'
export type { PlaybackState, PlayerOptions } from './files/player.js'
export { isEncryptedFile, mediaInfo, type FileToSend, type MediaInfo } from './files/uri.js'
export { canRecordVoice, recordVoice, type VoiceRecording } from './files/voice.js'
export { canForward, isForwarded, type ForwardOptions } from './forward.js'
export { direct, group, isValidId, type ConversationId, type Peer } from './ids.js'
export type { Invitation, InvitationPreview, Invitations } from './invitations.js'
export { previewImage, type LinkPreview } from './link-preview.js'
export { mentionAt, MENTIONS_MAX } from './mentions.js'
export { AVATAR_BYTES_MAX, type FoundUsers, type Profiles } from './profiles/profiles.js'
export type { NotificationContent, NotificationWorker } from './notification.js'
export { Notifier, type NotifierOptions } from './notifier.js'
export type { PushSubscriber, PushWorker } from './push-subscription.js'
export {
  assetId,
  isByBackend,
  mentionsUser,
  notificationLevel,
  PINS_MAX,
  type NotificationLevel,
  type Attachment,
  type Change,
  type Conversation,
  type CustomData,
  type EncryptionStatus,
  type Message,
  type NewDevice,
  type PendingMessage,
  type Reaction,
  type SeqRange,
  type UnapprovedDevice,
} from './records.js'
export { deliveryState, type DeliveryState } from './receipts.js'
export { indexedDbStorage } from './storage/indexed-db.js'
export { keyValueStorage, type KeyValueStore } from './storage/key-value.js'
export { memoryStorage } from './storage/memory.js'
export {
  TABLES,
  type ClientStorage,
  type KeyRange,
  type Table,
  type Transaction,
  type TransactionMode,
} from './storage/storage.js'
export type { Chunks } from './streaming.js'
export { limitGraphemes } from './text.js'
export type * from './types.js'
