// Tests of the pure record update functions.

import { expect, test } from 'vitest'
import { deriveConversationId } from './ids.js'
import {
  hasDiverged,
  findGap,
  newConversation,
  mergeCopies,
  renumber,
  withChange,
  withListed,
  withMessage,
  withRead,
  type Message,
  type OutgoingMessage,
} from './records.js'

const row = newConversation('0a', { kind: 'direct', name: 'bob' })
function message(seq: number, over: Partial<Message> = {}): Message {
  return {
    conversation: '0a',
    seq,
    sender: 'bob',
    peer: row.peer,
    messageId: `${seq}`,
    at: seq,
    text: `${seq}`,
    uris: [],
    replyTo: 0,
    edits: 0,
    deleted: false,
    reactions: [],
    chain: '',
    ...over,
  }
}

test('conversation ids match those of the cluster', async () => {
  expect(await deriveConversationId('bob', { kind: 'direct', name: 'alice' })).toBe(
    '0f5de558f20cf9d55647a44291422318',
  )
  expect(await deriveConversationId('alice', { kind: 'group', name: 'team' })).toBe(
    '037ad0d79a2528a9bb27d0f8bd3ad5df',
  )
})

test('a message that comes late or twice moves no cursor back and is not counted twice', () => {
  const two = withMessage(withMessage(row, message(1), 'alice'), message(2), 'alice')
  expect(two).toMatchObject({ last: 2, unread: 2 })
  expect(withMessage(two, message(1), 'alice')).toEqual(two)
  const read = withRead(two, 2)
  expect(read.unread).toBe(0)
  expect(withRead(read, 1)).toBe(read)
})

test('merging the list never moves local cursors back', () => {
  const here = { ...row, last: 9, read: 9, deliveredToAll: 7, readByAll: 6 }
  const listed = {
    ...row,
    last: 8,
    read: 5,
    unread: 3,
    deliveredToAll: 8,
    readByAll: 2,
    title: 'Bob',
  }
  expect(withListed(here, listed)).toMatchObject({
    last: 9,
    read: 9,
    unread: 0,
    deliveredToAll: 8,
    readByAll: 6,
    title: 'Bob',
  })
  expect(withListed(here, { ...listed, deliveredToAll: 3 }).deliveredToAll).toBe(7)
  // One message arrived after the list was built.
  expect(withListed({ ...row, last: 9, read: 5, unread: 4 }, listed).unread).toBe(4)
  expect(withListed({ ...row, last: 8, read: 5, unread: 1 }, listed).unread).toBe(3)
})

test('finds the newest gap between messages', () => {
  expect(findGap([5, 6, 7], 7, 1)).toBe(0)
  expect(findGap([5, 6, 7], 9, 1)).toBe(10)
  expect(findGap([2, 6, 7], 7, 1)).toBe(6)
  expect(findGap([], 7, 1)).toBe(8)
  expect(findGap([], 0, 1)).toBe(0)
  expect(findGap([], 7, 8)).toBe(0)
})

test('an old page does not bring back what was deleted or edited meanwhile', () => {
  const deleted = withChange(message(3), {
    conversation: '0a',
    number: 1,
    after: 3,
    by: 'bob',
    at: 0,
    what: { kind: 'deleted', seq: 3 },
  })
  expect(deleted).toMatchObject({ text: '', deleted: true })
  expect(mergeCopies(deleted, message(3))).toEqual(deleted)
  expect(mergeCopies(message(3, { edits: 1, text: 'new' }), message(3)).text).toBe('new')
})

test('different chains mean divergence, but a missing chain does not', () => {
  expect(hasDiverged(message(3, { chain: 'a' }), message(3, { chain: 'b' }))).toBe(true)
  expect(hasDiverged(message(3, { chain: '' }), message(3, { chain: 'b' }))).toBe(false)
  expect(mergeCopies(message(3, { chain: 'a' }), message(3)).chain).toBe('a')
})

test('each user has one reaction, and an empty one removes it', () => {
  const react = (old: Message, text: string) =>
    withChange(old, {
      conversation: '0a',
      number: 1,
      after: 3,
      by: 'eve',
      at: 0,
      what: { kind: 'reacted', seq: 3, text },
    })
  const liked = react(react(message(3), '👍'), '🙏')
  expect(liked.reactions).toEqual([{ user: 'eve', text: '🙏' }])
  expect(react(liked, '').reactions).toEqual([])
})

test('queued messages are renumbered consecutively, skipping refused ones', () => {
  const waiting = (id: string, place: number, over = {}): OutgoingMessage => ({
    id,
    conversation: '0a',
    peer: row.peer,
    order: 9,
    place,
    text: '',
    replyTo: 0,
    files: [],
    at: 0,
    tried: false,
    ...over,
  })
  const failed = {
    code: 'too_large',
    detail: '',
    retryable: false,
    retryAfter: 0,
    unknown: false,
    expected: 0,
  }
  const numbered = renumber([waiting('c', 3), waiting('x', 2, { failed }), waiting('a', 1)], 4)
  expect(numbered.map(({ id, order }) => [id, order])).toEqual([
    ['a', 4],
    ['c', 5],
  ])
})

test('an edit replaces only the fields that it has', () => {
  const old: Message = {
    conversation: 'c',
    seq: 1,
    sender: 'bob',
    peer: { kind: 'direct', name: 'bob' },
    messageId: 'm',
    at: 1,
    text: 'text',
    uris: [],
    replyTo: 0,
    edits: 0,
    deleted: false,
    reactions: [],
    custom: { a: 1 },
    mentions: ['ann'],
  }
  const edit = (fields: object) =>
    withChange(old, {
      conversation: 'c',
      number: 1,
      after: 1,
      by: 'bob',
      at: 2,
      what: { kind: 'edited', seq: 1, ...fields },
    })
  expect(edit({ custom: { b: 2 } })).toEqual({ ...old, custom: { b: 2 }, edits: 1 })
  expect(edit({ custom: null, mentions: [] })).toEqual({
    ...old,
    custom: undefined,
    mentions: undefined,
    edits: 1,
  })
  expect(edit({ text: 'new' })).toEqual({ ...old, text: 'new', edits: 1 })
  expect(edit({})).toBe(old)
})

test('a capped count lasts until fewer messages than it remain', () => {
  const row = newConversation('c', { kind: 'direct', name: 'bob' })
  const capped = withListed(row, { ...row, last: 3_000, unread: 1_000, unreadCapped: true })
  expect(withRead(capped, 1_500, 1_000)).toMatchObject({ unread: 1_000, unreadCapped: true })
  expect(withRead(capped, 2_400, 1_000)).toMatchObject({ unread: 600, unreadCapped: undefined })
})
