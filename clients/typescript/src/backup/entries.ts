// The plaintext of backup entries: `BackedUpMessage`, `BackedUpIdentity` and `BackedUpContact` of frames.proto.

import { create, fromBinary, toBinary } from '@bufbuild/protobuf'
import '../utf8.js'
import * as pb from '../generated/frames_pb.js'
import { fromHex, isValidId, toHex } from '../ids.js'
import type { Plaintext } from '../tables.js'
import { IDENTITY_KEY_BYTES } from '../verification/crypto.js'
import { isOutdated, type Contact } from '../verification/trust.js'
import {
  CONTACT_PREFIX,
  contactEntryId,
  isHashedContactId,
  LEGACY_CONTACT_PREFIX,
  parseMessageEntryId,
} from './queue.js'

export type EntryContent = Plaintext | Contact

export function encodeEntry(content: EntryContent): Uint8Array {
  if ('body' in content) {
    const { sender, messageId, body } = content
    return toBinary(
      pb.BackedUpMessageSchema,
      create(pb.BackedUpMessageSchema, {
        sender,
        messageId,
        body: fromBinary(pb.MessageBodySchema, body),
      }),
    )
  }
  const user = isHashedContactId(contactEntryId(content.user)) ? content.user : ''
  const { publicKey = '', privateKey = '', changedAt } = content
  const identity = {
    publicKey: fromHex(publicKey),
    privateKey: fromHex(privateKey),
    changedAt: BigInt(changedAt),
    user,
    outdated: isOutdated(content),
  }
  return toBinary(pb.BackedUpIdentitySchema, create(pb.BackedUpIdentitySchema, identity))
}

/** Throws if the entry is malformed. */
export function decodeEntry(id: string, bytes: Uint8Array): EntryContent {
  if (id.startsWith(CONTACT_PREFIX)) {
    const { publicKey, privateKey, changedAt, user, outdated } = fromBinary(
      pb.BackedUpIdentitySchema,
      bytes,
    )
    return {
      user: userOf(id, user),
      publicKey: optionalKey(publicKey),
      privateKey: optionalKey(privateKey),
      changedAt: Number(changedAt),
      outdated,
      keys: [],
    }
  }
  if (id.startsWith(LEGACY_CONTACT_PREFIX)) {
    const { signatureKeys, user } = fromBinary(pb.BackedUpContactSchema, bytes)
    return { user: userOf(id, user), changedAt: 0, outdated: signatureKeys.length > 0, keys: [] }
  }
  const position = parseMessageEntryId(id)
  const { sender, messageId, body } = fromBinary(pb.BackedUpMessageSchema, bytes)
  if (!position || !body) throw new Error('the entry is not a message')
  return { ...position, sender, messageId, body: toBinary(pb.MessageBodySchema, body) }
}

function userOf(entryId: string, longId: string): string {
  const user = longId || entryId.slice(CONTACT_PREFIX.length)
  if (!isValidId(user)) throw new Error('the entry names no user')
  return user
}

function optionalKey(key: Uint8Array): string | undefined {
  if (key.length !== 0 && key.length !== IDENTITY_KEY_BYTES)
    throw new Error('the entry has a malformed key')
  return toHex(key) || undefined
}
