// Tracks the sequence number at which encryption begins in a conversation (the boundary). Any
// plaintext after the boundary can only have been written by a node.
//
// A device may learn the boundary late. For example, the first handshake is never delivered to a
// new device, and that device reads the history backwards from the end. So every encrypted message
// that the device sees, and every entry of the key backup, can move the boundary to an earlier seq.
// When that happens, any stored plaintext after the new boundary is hidden too.

import type { ConversationId } from '../ids.js'
import type { Message } from '../records.js'
import { between, type Tables } from '../tables.js'
import { indexReply } from '../thread-index.js'
import type { ConversationKeys } from './store.js'

/** Whether a message at `seq` must be encrypted. */
export function isEncryptedAt(keys: ConversationKeys | undefined, seq: number): boolean {
  return keys !== undefined && keys.encryptedFrom > 0 && seq >= keys.encryptedFrom
}

/**
 * Removes the content of a plaintext message if the conversation was already encrypted at the
 * message's seq. Returns any other message unchanged.
 */
export function hideUnexpectedPlaintext(
  message: Message,
  keys: ConversationKeys | undefined,
): Message {
  const isWrong = !message.deleted && !message.encryption && isEncryptedAt(keys, message.seq)
  return isWrong ? { ...withoutContent(message), encryption: 'clear' } : message
}

/**
 * Returns a copy of an encrypted message with its ciphertext and content removed. The store may
 * already have the decrypted content of that message.
 */
export function withoutContent({ sealed, ...message }: Message): Message {
  return {
    ...message,
    text: '',
    custom: undefined,
    system: undefined,
    uris: [],
    attachments: undefined,
    mentions: undefined,
    mentionAll: undefined,
    linkPreview: undefined,
    replyTo: 0,
    edits: 0,
    reactions: [],
    thread: undefined,
    encryption: !sealed?.handshake ? 'before' : sealed.epoch === 0 ? 'beginning' : 'keys',
    deleted: message.deleted && !sealed?.handshake,
  }
}

/**
 * Records that the message at `seq` is encrypted, which may move the boundary back to `seq`. Does
 * nothing if `seq` is 0. Returns the conversation's row in the `keys` table.
 */
export async function lowerBoundary(
  tx: Tables,
  id: ConversationId,
  seq: number,
): Promise<ConversationKeys | undefined> {
  const old = await tx.keys.get(id)
  if (seq === 0 || isEncryptedAt(old, seq)) return old
  const keys: ConversationKeys = { id, state: 'outside', members: [], ...old, encryptedFrom: seq }
  await tx.keys.put(keys)
  await tx.messages.forEach(between(id, seq, old?.encryptedFrom || Infinity), async (message) => {
    const hidden = hideUnexpectedPlaintext(message, keys)
    if (hidden === message) return
    await tx.messages.put(hidden)
    await indexReply(tx, message, hidden)
  })
  const row = await tx.conversations.get(id)
  if (row && !row.encrypted) await tx.conversations.put({ ...row, encrypted: true })
  return keys
}

/**
 * Updates each conversation's boundary, which is the seq at which encryption begins. If `messages`
 * has an encrypted message before the boundary, the boundary moves back to the earliest such
 * message. Returns `messages`, with any plaintext after the boundary hidden.
 */
export async function applyBoundaries(tx: Tables, messages: Message[]): Promise<Message[]> {
  const earliest = new Map<ConversationId, number>()
  for (const { conversation, seq, encryption } of messages) {
    const known = earliest.get(conversation) ?? 0
    earliest.set(conversation, encryption ? Math.min(seq, known || seq) : known)
  }
  const rows = new Map<ConversationId, ConversationKeys | undefined>()
  for (const [id, seq] of earliest) rows.set(id, await lowerBoundary(tx, id, seq))
  return messages.map((message) => hideUnexpectedPlaintext(message, rows.get(message.conversation)))
}
