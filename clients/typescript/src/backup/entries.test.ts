// Tests of the ids and the plaintext of backup entries.

import { createHash } from 'node:crypto'
import { fromBinary } from '@bufbuild/protobuf'
import { expect, test } from 'vitest'
import { BackedUpIdentitySchema } from '../generated/frames_pb.js'
import { decodeEntry, encodeEntry } from './entries.js'
import { contactEntryId } from './queue.js'

test.each([
  [1, false],
  [158, false],
  [159, true],
  [255, true],
])('a contact whose id has %i bytes has the documented entry', (length, isHashed) => {
  const contact = {
    user: 'a'.repeat(length),
    publicKey: 'ff'.repeat(32),
    keys: [],
    outdated: false,
    changedAt: 7,
  }
  const id = contactEntryId(contact.user)
  const bytes = encodeEntry(contact)
  expect(id).toBe(
    isHashed
      ? `i/ ${createHash('sha256').update(contact.user).digest('hex')}`
      : `i/${contact.user}`,
  )
  expect(fromBinary(BackedUpIdentitySchema, bytes).user).toBe(isHashed ? contact.user : '')
  expect(decodeEntry(id, bytes)).toEqual(contact)
})

test('an entry with a hashed id that names no user is malformed', () => {
  expect(() =>
    decodeEntry(
      contactEntryId('a'.repeat(159)),
      encodeEntry({ user: 'ben', keys: [], changedAt: 7 }),
    ),
  ).toThrow(/no user/)
})
