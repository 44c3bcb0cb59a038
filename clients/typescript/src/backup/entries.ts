// The plaintext of backup entries: `BackedUpMessage` and `BackedUpContact` of frames.proto.

import { create, fromBinary, toBinary } from '@bufbuild/protobuf'
import '../utf8.js'
import * as pb from '../generated/frames_pb.js'
import { fromHex, isValidId, toHex } from '../ids.js'
import type { Plaintext } from '../tables.js'
import type { Contact } from '../verification.js'
import { CONTACT_PREFIX, contactEntryId, isHashedContactId, parseMessageEntryId } from './queue.js'

export type EntryContent = Plaintext | Contact

export function encodeEntry(content: EntryContent): Uint8Array {
  if ('body' in content) {
    const { sender, messageId, body } = content
    return toBinary(pb.BackedUpMessageSchema, create(pb.BackedUpMessageSchema, { sender, messageId, body: fromBinary(pb.MessageBodySchema, body) }))
  }
  const user = isHashedContactId(contactEntryId(content.user)) ? content.user : ''
  const contact = { signatureKeys: content.keys.map(fromHex), changedAt: BigInt(content.changedAt), user }
  return toBinary(pb.BackedUpContactSchema, create(pb.BackedUpContactSchema, contact))
}

/** Throws if the entry is malformed. */
export function decodeEntry(id: string, bytes: Uint8Array): EntryContent {
  if (id.startsWith(CONTACT_PREFIX)) {
    const { signatureKeys, changedAt, user: longId } = fromBinary(pb.BackedUpContactSchema, bytes)
    const user = longId || id.slice(CONTACT_PREFIX.length)
    if (!isValidId(user)) throw new Error('the entry names no user')
    return { user, keys: signatureKeys.map(toHex), changedAt: Number(changedAt) }
  }
  const position = parseMessageEntryId(id)
  const { sender, messageId, body } = fromBinary(pb.BackedUpMessageSchema, bytes)
  if (!position || !body) throw new Error('the entry is not a message')
  return { ...position, sender, messageId, body: toBinary(pb.MessageBodySchema, body) }
}
