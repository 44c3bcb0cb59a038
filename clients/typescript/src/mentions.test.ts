// Tests of mentions in texts and on the wire.

import { expect, test } from 'vitest'
import { checkMentions, mentionAt, MENTIONS_MAX } from './mentions.js'
import { decodeBody, encode, encodeBody } from './wire.js'

const outgoing = {
  id: 'm1',
  conversation: '0a'.repeat(16),
  peer: { kind: 'group' as const, name: 'team' },
  order: 1,
  place: 1,
  text: '',
  replyTo: 0,
  files: [],
  at: 0,
  tried: false,
}
const many = Array.from({ length: 100 }, (_, at) => `user${at}`)

test.each([
  ['@bob', 'bob'],
  ['(@bob).', 'bob'],
  ["@bob's", 'bob'],
  ['你好@bob你好', 'bob'],
  ['@bob.smith.', 'bob.smith'],
  ['@auth0|7, hi', 'auth0|7'],
  ['@bobby', undefined],
  ['@bob.jones', undefined],
  ['me@bob', undefined],
  ['example.org/@bob', undefined],
  ['@', undefined],
])('%s mentions %s', (text, expected) => {
  expect(mentionAt(text, text.indexOf('@'), ['bob', 'bob.smith', 'auth0|7'])).toBe(expected)
})

test('the mentions of an encrypted message are only inside the ciphertext', () => {
  const message = { ...outgoing, mentions: checkMentions(['zoe', 'benedict', 'zoe']) }
  const frame = (more: object) =>
    new TextDecoder().decode(
      encode({ type: 'send', tag: 1, predecessor: 0, message: { ...message, ...more } }),
    )
  expect(frame({})).toContain('benedict')
  expect(frame({ sealed: { epoch: 1, message: Uint8Array.of(1) } })).not.toContain('benedict')
  expect(decodeBody(encodeBody(message)).mentions).toEqual(['benedict', 'zoe'])
})

test('invalid mentions are refused when sending, and dropped from a ciphertext', () => {
  for (const mentions of [['a b'], many, 'bob' as never])
    expect(() => checkMentions(mentions)).toThrow('`mentions`')
  expect(
    decodeBody(encodeBody({ ...outgoing, mentions: ['..', '', 'a b', 'bob', 'bob'] })).mentions,
  ).toEqual(['bob'])
  expect(decodeBody(encodeBody({ ...outgoing, mentions: many })).mentions).toHaveLength(
    MENTIONS_MAX,
  )
})
