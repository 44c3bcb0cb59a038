// Tests of what a forwarded message takes from its original.

import { expect, test } from 'vitest'
import { forwardedContent, isForwarded } from './forward.js'
import { direct } from './ids.js'
import { newConversation, type Conversation, type Message } from './records.js'
import { encode } from './wire.js'

const ASSET = '1f'.repeat(16)
const KEY = 'ab'.repeat(32)
const PATH = `/v1.0/asset/${ASSET}`
const plain: Message = {
  conversation: '0a'.repeat(16),
  seq: 5,
  sender: 'ben',
  peer: direct('ben'),
  messageId: 'm',
  at: 0,
  text: 'look',
  replyTo: 4,
  edits: 0,
  deleted: false,
  reactions: [],
  mentions: ['anna'],
  custom: { secret: 1 },
  uris: [PATH],
  attachments: [{ asset: ASSET, name: 'plan.txt', type: 'text/plain', size: 4 }],
}
const encrypted: Message = { ...plain, encryption: 'opened', uris: [`${PATH}#key=${KEY}`] }
const target = (fields: Partial<Conversation> = {}) => ({
  ...newConversation('0b'.repeat(16), direct('cleo')),
  listed: true,
  ...fields,
})
const copy = (message: Message, to: Conversation | undefined) =>
  forwardedContent(message, to, undefined, async () => new Blob(['plan']))

test('between plaintext conversations, only the text and the assets are copied, with a label', async () => {
  const content = await copy(plain, target())
  expect(content).toEqual({
    text: 'look',
    custom: { 'synod.forwarded': true },
    files: [{ name: 'plan.txt', type: 'text/plain', size: 4, uri: PATH }],
  })
  expect([isForwarded(content), isForwarded(plain)]).toEqual([true, false])
})

test.each([
  ['from an encrypted conversation', encrypted, target()],
  ['between encrypted conversations', encrypted, target({ encrypted: true })],
  ['to an encrypted conversation', plain, target({ encrypted: true })],
  ['to one that is about to be encrypted', plain, target({ encryptionRequested: true })],
  ['to one whose state is unknown', plain, undefined],
])('a file is uploaded again %s', async (_, message, to) => {
  const content = await copy(message, to)
  expect(await content.files[0]?.blob?.text()).toBe('plan')
  expect(JSON.stringify(content)).not.toMatch(new RegExp(`${KEY}|${ASSET}`))
})

test('a link leaves an encrypted conversation without its fragment, and enters one only inside the ciphertext', async () => {
  const content = await copy(
    { ...encrypted, uris: [`https://files.example/a#key=${KEY}`] },
    target(),
  )
  expect(content.files).toMatchObject([{ uri: 'https://files.example/a' }])
  const sealed = { epoch: 1, message: Uint8Array.of(1) }
  const message = {
    ...content,
    id: 'm',
    conversation: plain.conversation,
    peer: plain.peer,
    order: 1,
    place: 1,
    replyTo: 0,
    at: 0,
    tried: false,
    sealed,
  }
  expect(
    new TextDecoder().decode(encode({ type: 'send', tag: 1, predecessor: 0, message })),
  ).not.toMatch(/files\.example|forwarded/)
})

test.each<Partial<Message>>([{ deleted: true }, { encryption: 'before' }, { text: '', uris: [] }])(
  'a message with %j is refused',
  async (fields) => {
    await expect(copy({ ...plain, ...fields }, target())).rejects.toMatchObject({
      code: 'invalid_request',
      field: 'message',
    })
  },
)

test('a picture keeps its dimensions, whether it is shared or uploaded again', async () => {
  const picture = { ...plain, uris: [`${PATH}#width=9&height=16`] }
  expect((await copy(picture, target())).files).toMatchObject([{ uri: picture.uris[0] }])
  expect((await copy(picture, target({ encrypted: true }))).files).toMatchObject([
    { width: 9, height: 16 },
  ])
})
