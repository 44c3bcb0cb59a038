// Tests of the timeline and of display formatting.

import { expect, test } from 'vitest'
import type { Message, PendingMessage } from '@synod/sdk'
import { timeline, type TimelineInput } from './timeline'
import { formatShortDate, formatDay, fileMetadata, messageSummary } from '../format'
import { markup } from '../lazy-modules'
import { splitLinks } from '../message/links'

const peer = { kind: 'direct' as const, name: 'bob' }
const names = { nameOf: (userId: string) => (userId === 'alice' ? 'Alice Adams' : userId) }
const NOON = new Date(2026, 5, 10, 12).getTime()
function message(seq: number, sender: string, over: Partial<Message> = {}): Message {
  return {
    conversation: 'c',
    seq,
    sender,
    peer,
    messageId: `m${seq}`,
    at: NOON + seq * 1_000,
    text: `${seq}`,
    uris: [],
    replyTo: 0,
    edits: 0,
    deleted: false,
    reactions: [],
    ...over,
  }
}
function pending(messageId: string, status: PendingMessage['status']): PendingMessage {
  return {
    messageId,
    conversation: 'c',
    peer,
    text: messageId,
    replyTo: 0,
    files: [],
    at: NOON,
    status,
  }
}
function input(over: Partial<TimelineInput>): TimelineInput {
  const conversation = {
    id: 'c',
    peer,
    kind: peer.kind,
    title: 'bob',
    memberCount: 2,
    canPost: true,
    first: 1,
    last: 4,
    at: 0,
    read: 0,
    unread: 0,
    mentions: 0,
    deliveredToAll: 3,
    readByAll: 1,
    draft: '',
    left: false,
  }
  return {
    me: 'alice',
    conversation,
    messages: [],
    changes: [],
    partials: [],
    pending: [],
    online: true,
    dividerSeq: 0,
    hasNewer: false,
    ...over,
  }
}
const states = (items: ReturnType<typeof timeline>) =>
  items.flatMap((item) => ('state' in item ? [item.state] : []))

test('only own messages have a delivery state', () => {
  const messages = [
    message(1, 'alice'),
    message(2, 'bob'),
    message(3, 'alice'),
    message(4, 'alice'),
  ]
  expect(states(timeline(input({ messages })))).toEqual(['read', undefined, 'delivered', 'sent'])
  const out = [pending('a', 'sending'), pending('b', 'queued'), pending('x', 'failed')]
  expect(states(timeline(input({ pending: out, online: false })))).toEqual([
    'sending',
    'queued',
    'failed',
  ])
})

test('a system message is a note, and a partial comes before pending messages', () => {
  const messages = [message(1, 'bob', { system: true }), message(2, 'bob')]
  const partials = [{ conversation: 'c', sender: 'bob', messageId: 'p', text: 'so far' }]
  expect(
    timeline(input({ messages, partials, pending: [pending('a', 'queued')] })).map(
      (item) => item.kind,
    ),
  ).toEqual(['day', 'note', 'message', 'partial', 'waiting'])
})

test('a direct message that was set to disappear leaves no placeholder', () => {
  const period = (after: number, seconds: number) => ({
    conversation: 'c',
    number: after,
    after,
    by: 'bob',
    at: 0,
    what: { kind: 'retention' as const, seconds },
  })
  const messages = [1, 2, 3].map((seq) => message(seq, 'bob', { deleted: true }))
  const items = timeline(input({ messages, changes: [period(1, 60), period(2, 0)] }))
  expect(items.flatMap((item) => (item.kind === 'message' ? item.message.seq : []))).toEqual([1, 3])
})

test('no message id collides with the key of another item', () => {
  const ids = ['day 1', 'unread', 'at 1', 'at 7', 'id unread', 'unread']
  const messages = [
    message(1, 'bob'),
    ...ids.map((messageId, at) => message(at + 2, 'alice', { messageId })),
    message(8, 'bob'),
  ]
  const keys = timeline(input({ messages, dividerSeq: 1 })).map((item) => item.key)
  expect(new Set(keys).size).toBe(messages.length + 2)
})

test('two devices may have used one id: both messages are there', () => {
  const twice = [
    message(1, 'alice', { messageId: 'same' }),
    message(2, 'alice', { messageId: 'same' }),
  ]
  expect(new Set(timeline(input({ messages: twice })).map((item) => item.key)).size).toBe(3)
})

test('changes appear between messages, and a marker precedes the first unread one', () => {
  const added = {
    conversation: 'c',
    number: 1,
    after: 2,
    by: 'bob',
    at: 0,
    what: { kind: 'added' as const, members: ['alice', 'eve'] },
  }
  const items = timeline(
    input({ messages: [message(2, 'bob'), message(3, 'bob')], changes: [added], dividerSeq: 3 }),
  )
  expect(items.map((item) => (item.kind === 'note' ? item.text : item.kind))).toEqual([
    'day',
    'message',
    'bob added you, eve',
    'unread',
    'message',
  ])
})

test('trailing changes appear only after the newest message', () => {
  const added = {
    conversation: 'c',
    number: 1,
    after: 4,
    by: 'bob',
    at: 0,
    what: { kind: 'added' as const, members: ['eve'] },
  }
  const kinds = (over: Partial<TimelineInput>) =>
    timeline(input({ messages: [message(1, 'bob')], changes: [added], ...over })).map(
      (item) => item.kind,
    )
  expect(kinds({})).toEqual(['day', 'message', 'note'])
  expect(kinds({ hasNewer: true })).toEqual(['day', 'message'])
})

test('only http(s) URLs become links, and file metadata is parsed as text', () => {
  expect(splitLinks('see https://example.org/a?b=1, or javascript:alert(1)')).toEqual([
    { text: 'see ' },
    { text: 'https://example.org/a?b=1', href: 'https://example.org/a?b=1' },
    { text: ', or javascript:alert(1)' },
  ])
  expect(fileMetadata('/v1.0/asset/1#name=a%20b.png&type=image%2Fpng&size=7')).toEqual({
    name: 'a b.png',
    type: 'image/png',
    size: 7,
  })
  const file = { asset: '1f'.repeat(16), name: 'a\u202e.jpg', type: 'Image/JPEG; a=b', size: 4 }
  expect(fileMetadata(`/asset/${file.asset}#name=b`, [file])).toEqual({
    name: 'a.jpg',
    type: 'image/jpeg',
    size: 4,
  })
  expect(fileMetadata('/v1.0/asset/1')).toEqual({ name: 'File', type: '', size: 0 })
})

test('only the last of consecutive unreadable messages offers recovery', () => {
  const statuses = ['before', 'gone', 'before', 'opened', 'gone', 'forged'] as const
  const messages = statuses.map((encryption, at) =>
    message(at + 1, at % 2 ? 'alice' : 'bob', { encryption }),
  )
  expect(
    timeline(input({ messages })).flatMap((item) =>
      item.kind === 'message' && item.offersRecovery ? item.message.seq : [],
    ),
  ).toEqual([3, 5])
})

test('a summary shows mentioned users by name', async () => {
  await markup.load()
  expect(
    messageSummary(
      message(1, 'bob', { text: '> *@alice* `@alice` @carol', mentions: ['alice'] }),
      names,
    ),
  ).toBe('> @Alice Adams @alice @carol')
})

test('a summary shows the text, the file name or a placeholder', () => {
  const uris = ['/v1.0/asset/1#name=a.png']
  const lines = [
    {},
    { text: '', uris },
    { deleted: true, text: '' },
    { encryption: 'before' as const, text: '' },
    { encryption: 'opened' as const },
  ]
  expect(lines.map((over) => messageSummary(message(1, 'bob', over), names))).toEqual([
    '1',
    'a.png',
    'Message deleted',
    'Encrypted message',
    '1',
  ])
})

test('recent days are formatted relatively', () => {
  expect([formatDay(NOON, NOON), formatDay(NOON - 86_400_000, NOON)]).toEqual([
    'Today',
    'Yesterday',
  ])
  expect(formatShortDate(0)).toBe('')
})

test('enabling encryption is shown as a note', () => {
  const messages = [
    message(1, 'bob'),
    message(2, 'bob', { encryption: 'beginning' }),
    message(3, 'bob'),
    message(5, 'bob'),
  ]
  expect(timeline(input({ messages })).map((item) => item.kind)).toEqual([
    'day',
    'message',
    'note',
    'message',
    'message',
  ])
})

test('new devices are announced, own ones apart, and each change around them appears once', () => {
  const newDevices = [
    { user: 'bob', device: '1' },
    { user: 'bob', device: '2' },
    { user: 'alice', device: '3' },
  ]
  const changes = [
    {
      conversation: 'c',
      number: 1,
      after: 1,
      by: 'bob',
      at: 0,
      what: { kind: 'renamed' as const, name: 'x' },
    },
  ]
  const items = timeline(
    input({
      messages: [message(1, 'bob'), message(2, 'bob', { encryption: 'keys', newDevices })],
      changes,
    }),
  )
  expect(items.flatMap((item) => (item.kind === 'note' ? item.text : []))).toEqual([
    'bob named the group “x”',
    expect.stringMatching(/^A new device of yours .* New devices of bob can/),
  ])
})

test('an unreadable message is not read, and a pause is not shown as sending', () => {
  const conversation = {
    ...input({}).conversation,
    readByAll: 3,
    unreadable: [{ first: 2, last: 2 }],
    pausedBy: ['bob'],
  }
  const items = timeline(
    input({
      conversation,
      messages: [message(2, 'alice'), message(3, 'alice')],
      pending: [pending('a', 'queued')],
    }),
  )
  expect(states(items)).toEqual(['delivered', 'read', 'paused'])
})
