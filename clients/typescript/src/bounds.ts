// Bounds on what another user or a node sends (docs/guides/typescript-sdk.md, Untrusted input).
//
// The lengths and counts are those of chat/src/limits.rs, which the cluster cannot enforce inside
// an encrypted message. A value that exceeds them is truncated rather than refused. Refusing a
// message would fail the whole batch that it arrived in, so the node would deliver that batch again
// forever, and every conversation would be blocked.

import { boundLinkPreview } from './link-preview.js'
import type { Attachment, CustomData, Message, SeqRange } from './records.js'
import { limitGraphemes } from './text.js'

/**
 * Lengths are in UTF-16 code units. A text never has more code units than UTF-8 bytes, so a text
 * within the cluster's limit in bytes is never truncated.
 */
const TEXT_LENGTH_MAX = 64 * 1024
const NAME_LENGTH_MAX = 256
const URI_LENGTH_MAX = 1_024
export const ATTACHMENTS_MAX = 32
const REACTIONS_MAX = 256
export const RANGES_MAX = 32
export const CUSTOM_DEPTH_MAX = 48
/**
 * The maximum value of any count. It can still be incremented without losing precision, and fits in
 * the 16 digits that a key in the store has for a number.
 */
const COUNT_MAX = 2 ** 52
/** The end of the year 9999. `Date` and `Intl` throw for much later times. */
const TIME_MS_MAX = 253_402_300_799_999
/** The longest delay that `setTimeout` supports. With a longer one, it fires at once. */
export const TIMER_MS_MAX = 2 ** 31 - 1

/** Clamps `value` to an integer from 0 to `max`. Returns 0 if it is not a number. */
export function boundCount(value: unknown, max = COUNT_MAX): number {
  const number = typeof value === 'bigint' ? Number(value) : value
  return typeof number === 'number' && number > 0 ? Math.min(Math.floor(number), max) : 0
}

/** Limits `value` to the range of times, in milliseconds, that can be formatted as a date. */
export function boundTime(value: unknown): number {
  return boundCount(value, TIME_MS_MAX)
}

/**
 * Truncates `value` to a text that is safe to pass to Unicode normalization. Returns an empty
 * string if it is not a string.
 */
export function boundText(value: unknown, lengthMax = TEXT_LENGTH_MAX): string {
  return typeof value === 'string' ? limitGraphemes(value.slice(0, lengthMax)) : ''
}

/** Like `boundText`, with the shorter limit for a name or a reaction. */
export function boundName(value: unknown): string {
  return boundText(value, NAME_LENGTH_MAX)
}

/**
 * Truncates an id. The limit is high enough that every valid id of a user, group or message stays
 * unchanged.
 */
export function boundId(value: unknown): string {
  return typeof value === 'string' ? value.slice(0, NAME_LENGTH_MAX) : ''
}

/**
 * Throws unless `id` is a valid conversation id. The check matters because keys in the store begin
 * with a conversation id.
 *
 * It is safe to throw here. Only a node can produce an invalid id, so another user cannot trigger
 * the error by sending a message.
 */
export function checkConversationId(id: unknown): string {
  if (typeof id !== 'string' || !/^[0-9a-f]{32}$/.test(id))
    throw new RangeError('a conversation id must have 16 bytes')
  return id
}

/**
 * Throws unless `value` is a valid sequence number, which starts at 1. Only a node, not a sender,
 * can cause an invalid one.
 */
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

/** Limits the size of each field whose value the message's sender chooses. */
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

/**
 * Bounds an attachment's fields. A long name is cut at its start, so that it keeps its extension.
 */
function boundAttachment({ asset, name, type, size }: Attachment): Attachment {
  return {
    asset: boundId(asset),
    name: boundName(name.slice(-NAME_LENGTH_MAX)),
    type: boundName(type),
    size: boundCount(size),
  }
}

/**
 * Applies the bounds to a message from a frame or a response.
 *
 * Values that the message's sender controls are truncated. It throws only for invalid values that a
 * sender cannot cause.
 */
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
    // Clear the content of a deleted message. A node needs no keys to mark a message as deleted. If
    // the content were kept, a node could inject text into an encrypted conversation by sending it
    // as a deleted message.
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
