// Fuzz targets for content that another user controls and a node cannot check: decrypted bodies,
// entries of the key backup, text and files.

import assert from 'node:assert/strict'
import { createCipheriv } from 'node:crypto'
import { identityEntryId, messageEntryId } from '../backup/queue.js'
import { FrameSplitter, withLengthPrefix } from '../connection.js'
import { SynodError } from '../errors.js'
import { sniffType } from '../files/content-type.js'
import { fileKey, mediaInfo } from '../files/uri.js'
import { completeWebm } from '../files/webm.js'
import * as pb from '../generated/frames_pb.js'
import { decryptSegment } from '../keys/file.js'
import { openDevice, type Device } from '../keys/module.js'
import { OLD_CONTACT_PREFIX } from '../migration/formats.js'
import { mentionAt } from '../mentions.js'
import { shareUnchanged } from '../observable.js'
import { parsePush } from '../push.js'
import type { Message } from '../records.js'
import { serialize } from '../storage/codec.js'
import { memoryStorage } from '../storage/memory.js'
import { Store } from '../store.js'
import { limitGraphemes } from '../text.js'
import { parseQuery } from '../tokenizer.js'
import { decodeBody } from '../wire.js'
import {
  ASSET_URI,
  CONVERSATIONS,
  hostileJson,
  hostileMessage,
  hostileText,
  ME,
  PEERS,
} from './generators.js'
import type { Random } from './random.js'
import type { FuzzTarget } from './runner.js'

const conversation = CONVERSATIONS[0]!
const BACKUP_KEYS = { keyId: 'id', key: new Uint8Array(32) }

let opened: Promise<Device> | undefined
const sharedDevice = () => (opened ??= openDevice(ME, '1'.repeat(16), []))

/**
 * Encrypts arbitrary bytes as an entry of the key backup (docs/reference/end-to-end-encryption.md,
 * Key backup).
 */
function backupEntry(id: string, plaintext: Uint8Array): { id: string; data: Uint8Array } {
  const nonce = new Uint8Array(12)
  const cipher = createCipheriv('aes-256-gcm', BACKUP_KEYS.key, nonce)
  cipher.setAAD(Buffer.from(`${ME}\0${id}`))
  const parts = [nonce, cipher.update(plaintext), cipher.final(), cipher.getAuthTag()]
  return { id, data: new Uint8Array(Buffer.concat(parts)) }
}

/**
 * Checks that a message is within the bounds that an application relies on when it shows the
 * message.
 */
export function assertBounded({
  seq,
  replyTo,
  at,
  text,
  sender,
  uris,
  attachments = [],
  reactions,
}: Message): void {
  assert.ok([seq, replyTo].every(Number.isSafeInteger), 'numbers are exact')
  assert.ok(!Number.isNaN(new Date(at).getTime()), 'the time is valid')
  assert.ok(uris.length <= 32 && attachments.length <= 32, 'there are few attachments')
  const labels = [
    sender,
    ...uris,
    ...attachments.map(({ name }) => name),
    ...reactions.map((reaction) => reaction.text),
  ]
  assert.ok(
    labels.every(({ length }) => length <= 1_024),
    'names are short',
  )
  assert.ok(
    text.length <= 65_536 && !/(?:\u0301|\u0316|\u0e33|\u{1f3fd}){33}/u.test(text),
    'the text is bounded',
  )
}

function maybeMutated(random: Random, bytes: Uint8Array): Uint8Array {
  return random.oneIn(5) ? random.mutate(bytes) : bytes
}

/**
 * Runs a decoder, and returns undefined if it throws. An error is not a bug here: the real callers
 * treat it as an unreadable message or a damaged entry.
 */
function unlessMalformed<T>(decode: () => T): T | undefined {
  try {
    return decode()
  } catch {
    return undefined
  }
}

/**
 * Stores the bodies as the messages of one conversation, and processes them as views and the key
 * backup do.
 */
async function storeBodies(bodies: Uint8Array[]): Promise<void> {
  const device = await sharedDevice()
  const store = new Store(memoryStorage())
  await store.account.signIn({ user: ME, device: '1', access: '', refresh: '', renewAt: 0 })
  for (const [at, body] of bodies.entries()) {
    const plaintext = { conversation, seq: at + 1, sender: 'mallory', messageId: 'mallory', body }
    const message: Message = {
      ...plaintext,
      ...decodeBody(body),
      peer: PEERS[0]!,
      at: 1,
      edits: 0,
      deleted: false,
      reactions: [],
      encryption: 'opened',
    }
    assertBounded(message)
    await store.record([{ type: 'messages', messages: [message] }], ME, '1')
    await device.call('encryptMessages', BACKUP_KEYS, [
      { ...plaintext, id: messageEntryId(plaintext) },
    ])
  }
  const stored = shareUnchanged(
    await store.history.latest(conversation, 50),
    await store.history.latest(conversation, 50),
  )
  stored.forEach(assertBounded)
  await serialize(stored)
}

export const decryptedBodies: FuzzTarget<Uint8Array[]> = {
  generate: (random) =>
    Array.from({ length: 3 }, () =>
      maybeMutated(random, hostileMessage(random, pb.MessageBodySchema)),
    ),
  // Skip bodies over 128 KiB, which is twice the cluster's size limit for a ciphertext.
  run: (bodies) =>
    storeBodies(
      bodies.filter((body) => body.length <= 128 << 10 && unlessMalformed(() => decodeBody(body))),
    ),
}

export const backupEntries: FuzzTarget<{ id: string; bytes: Uint8Array }> = {
  generate(random) {
    const [id, schema] = random.pick([
      [identityEntryId('mallory'), pb.BackedUpIdentitySchema],
      [`${OLD_CONTACT_PREFIX}mallory`, pb.BackedUpContactSchema],
      [messageEntryId({ conversation, seq: 1 }), pb.BackedUpMessageSchema],
      [messageEntryId({ conversation, seq: 2 }), pb.BackedUpMessageSchema],
    ] as const)
    const bytes = hostileMessage(random, schema)
    // Cut the entry to 256 KiB. Only the user's own devices can make an entry that decrypts, and
    // they never make a larger one.
    return {
      id: random.oneIn(10) ? id + hostileText(random) : id,
      bytes: maybeMutated(random, bytes).subarray(0, 256 << 10),
    }
  },
  async run({ id, bytes }) {
    const device = await sharedDevice()
    const entries = [backupEntry(id, bytes)]
    await device.call('mergeIdentities', BACKUP_KEYS, entries)
    const [message] = await device.call('decryptMessages', BACKUP_KEYS, entries)
    if (message) await storeBodies([message.body])
  },
}

export const texts: FuzzTarget<string> = {
  generate: hostileText,
  run(received) {
    const text = limitGraphemes(received)
    assert.ok(limitGraphemes(text) === text, 'a second pass changes nothing')
    for (const { segment } of new Intl.Segmenter().segment(text.slice(0, 500)))
      assert.ok([...segment].length <= 32, 'the runtime finds no long cluster')
    parseQuery('a "a" 漢')!(text)
    parseQuery('"a"')!(text)
    for (const { index } of text.matchAll(/@/g)) mentionAt(text, index, ['a', '@', '.'.repeat(255)])
    mediaInfo(`${ASSET_URI}#${text}`)
  },
}

export const pushes: FuzzTarget<string> = {
  generate: (random) =>
    hostileJson(random, { conversationId: conversation, sequence: 1, unread: 1 }, 4),
  run(text) {
    const push = parsePush({ json: () => JSON.parse(text) })
    assert.ok(
      !push ||
        (push.conversationId === conversation &&
          [push.seq, push.unread].every(Number.isSafeInteger)),
    )
  },
}

export const streams: FuzzTarget<{ frameBytes: number; chunkBytes: number }> = {
  generate: (random) => ({
    frameBytes: random.pick([0, 1, 1_000, 1 << 20]),
    chunkBytes: random.pick([3, 5, 1_200, 1 << 21]),
  }),
  run({ frameBytes, chunkBytes }) {
    const stream = Buffer.concat(
      [frameBytes, 1].map((length) => withLengthPrefix(new Uint8Array(length))),
    )
    const splitter = new FrameSplitter()
    const lengths = []
    for (let at = 0; at < stream.length; at += chunkBytes)
      for (const { length } of splitter.push(stream.subarray(at, at + chunkBytes)))
        lengths.push(length)
    assert.deepEqual(lengths, [frameBytes, 1])
  },
}

/** A live recording with one audio track. */
const WEBM_HEAD = '1a45dfa380' + '18538067ff' + '1654ae6b88ae86d78102838102' + '1f43b675ffe78100'
/**
 * WebM elements for building inputs, in this order: a cluster with a block, an empty cluster, a
 * block, a block group, padding, and segment information.
 */
const WEBM_ELEMENTS = [
  '1f43b675ffa38482000000',
  '1f43b675ff',
  'a38482000000',
  'a086a18482000000',
  'ec80',
  '1549a96682ec80',
]

export const files: FuzzTarget<{
  head: Uint8Array
  element: Uint8Array
  bytes: number
  uri: string
}> = {
  generate: (random) => ({
    head: maybeMutated(random, Buffer.from(WEBM_HEAD, 'hex')),
    element: maybeMutated(random, Buffer.from(random.pick(WEBM_ELEMENTS), 'hex')),
    bytes: random.oneIn(12) ? 64 << 20 : random.pick([0, 100, 100_000, 1_000_000]),
    uri: `${ASSET_URI}#key=${random.pick(['ab'.repeat(32), 'ab', hostileText(random)])}`,
  }),
  async run({ head, element, bytes, uri }) {
    const file = new Blob([
      Buffer.from(head),
      Buffer.alloc(bytes, element.length > 0 ? element : 0),
    ])
    await sniffType(await completeWebm(file))
    await assert.rejects(decryptSegment(file.slice(0, 100), fileKey(uri), 0, true), SynodError)
  },
}
