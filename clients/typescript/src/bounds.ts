// Bounds on what another user or a node sends (docs/guides/typescript-sdk.md, Untrusted input).
//
// The lengths and counts are those of chat/src/limits.rs, which the cluster cannot enforce inside an
// encrypted message. A value beyond them is cut rather than refused: a message that fails its batch
// would be delivered again forever, and hold up every conversation.

import { boundLinkPreview } from './link-preview.js'
import type { Attachment, CustomData, Message, SeqRange } from './records.js'
import { limitGraphemes } from './text.js'

/** Lengths are in UTF-16 code units, of which a text never has more than bytes. */
const TEXT_LENGTH_MAX = 64 * 1024
const NAME_LENGTH_MAX = 256
const URI_LENGTH_MAX = 1_024
export const ATTACHMENTS_MAX = 32
const REACTIONS_MAX = 256
export const RANGES_MAX = 32
export const CUSTOM_DEPTH_MAX = 48
/** Leaves room to count on exactly, and has the 16 digits of a key in the store. */
const COUNT_MAX = 2 ** 52
/** The end of the year 9999. `Date` and `Intl` throw for much later times. */
const TIME_MS_MAX = 253_402_300_799_999
/** `setTimeout` fires at once for a longer delay. */
export const TIMER_MS_MAX = 2 ** 31 - 1

/** Returns an integer from 0 to `max`; 0 for anything but a number. */
export function boundCount(value: unknown, max = COUNT_MAX): number {
  const number = typeof value === 'bigint' ? Number(value) : value
  return typeof number === 'number' && number > 0 ? Math.min(Math.floor(number), max) : 0
}

/** Returns a time in milliseconds that can be formatted. */
export function boundTime(value: unknown): number {
  return boundCount(value, TIME_MS_MAX)
}

/** Returns text that is safe to normalize; empty for anything but a string. */
export function boundText(value: unknown, lengthMax = TEXT_LENGTH_MAX): string {
  return typeof value === 'string' ? limitGraphemes(value.slice(0, lengthMax)) : ''
}

/** For a name or a reaction. */
export function boundName(value: unknown): string {
  return boundText(value, NAME_LENGTH_MAX)
}

/** Leaves every valid id of a user, group or message as it is. */
export function boundId(value: unknown): string {
  return typeof value === 'string' ? value.slice(0, NAME_LENGTH_MAX) : ''
}

/** Throws unless it is a conversation's id, since keys of the store begin with one. Only a node can get it wrong. */
export function checkConversationId(id: unknown): string {
  if (typeof id !== 'string' || !/^[0-9a-f]{32}$/.test(id))
    throw new RangeError('a conversation id must have 16 bytes')
  return id
}

/** Throws unless it is a message's sequence number, which starts at 1. Only a node can get it wrong. */
export function checkSeq(value: unknown): number {
  const seq = boundCount(value)
  if (seq === 0) throw new RangeError('a sequence number must be at least 1')
  return seq
}

export function boundRanges(ranges: { first: unknown; last: unknown }[]): SeqRange[] {
  return ranges
    .slice(0, RANGES_MAX)
    .map(({ first, last }) => ({ first: boundCount(first), last: boundCount(last) }))
}

/** Drops data that is nested too deeply. Copying it into the store would overflow the stack. */
export function boundCustom(custom: CustomData | undefined): CustomData | undefined {
  return isWithinDepth(custom, CUSTOM_DEPTH_MAX) ? custom : undefined
}

function isWithinDepth(value: unknown, depth: number): boolean {
  if (typeof value !== 'object' || value === null) return true
  return depth > 0 && Object.values(value).every((child) => isWithinDepth(child, depth - 1))
}

type Content = Pick<
  Message,
  'text' | 'custom' | 'uris' | 'attachments' | 'replyTo' | 'thread' | 'linkPreview'
>

/** Bounds the fields that a sender chooses. */
export function boundContent<T extends Content>(content: T): T {
  const { text, custom, uris, attachments, replyTo, thread, linkPreview } = content
  return {
    ...content,
    text: boundText(text),
    uris: uris.slice(0, ATTACHMENTS_MAX).map((uri) => boundText(uri, URI_LENGTH_MAX)),
    replyTo: boundCount(replyTo),
    ...(thread && { thread: boundCount(thread) }),
    ...(linkPreview && { linkPreview: boundLinkPreview(linkPreview) }),
    ...(custom && { custom: boundCustom(custom) }),
    ...(attachments && { attachments: attachments.slice(0, ATTACHMENTS_MAX).map(boundAttachment) }),
  }
}

/** A long name keeps its end, which has the extension. */
function boundAttachment({ asset, name, type, size }: Attachment): Attachment {
  return {
    asset: boundId(asset),
    name: boundName(name.slice(-NAME_LENGTH_MAX)),
    type: boundName(type),
    size: boundCount(size),
  }
}

/** Bounds a message of a frame or a response. Throws only for what no sender can cause. */
export function boundMessage(message: Message): Message {
  const { conversation, seq, sender, peer, messageId, at, replyCount, reactions } = message
  return {
    ...boundContent(message),
    conversation: checkConversationId(conversation),
    seq: checkSeq(seq),
    sender: boundId(sender),
    peer: { kind: peer.kind, name: boundId(peer.name) },
    messageId: boundId(messageId),
    at: boundTime(at),
    replyCount: replyCount && boundCount(replyCount),
    reactions: reactions
      .slice(0, REACTIONS_MAX)
      .map(({ user, text }) => ({ user: boundId(user), text: boundName(text) })),
    // A deletion needs no keys, so a node could otherwise use it to get text into an encrypted conversation.
    ...(message.deleted && {
      text: '',
      custom: undefined,
      uris: [],
      attachments: undefined,
      mentions: undefined,
      mentionAll: undefined,
      linkPreview: undefined,
      reactions: [],
    }),
  }
}
