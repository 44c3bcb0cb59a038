// Tests of the timeline and of display formatting.

import { expect, test } from 'vitest'
import { newConversation, type Message, type OutgoingMessage } from '../client'
import { nextPageToFetch, timeline, type TimelineInput } from './timeline'
import { formatShortDate, formatDay, fileMetadata, splitLinks, messageSummary } from './format'

const peer = { kind: 'direct' as const, name: 'bob' }
const NOON = new Date(2026, 5, 10, 12).getTime()
function message(seq: number, sender: string, over: Partial<Message> = {}): Message {
  return {
    conversation: 'c', seq, sender, peer, messageId: `m${seq}`, at: NOON + seq * 1_000, text: `${seq}`, uris: [], replyTo: 0,
    edits: 0, deleted: false, reactions: [], chain: '', ...over,
  }
}
function waiting(id: string, over: Partial<OutgoingMessage> = {}): OutgoingMessage {
  return { id, conversation: 'c', peer, order: 1, place: 1, text: id, replyTo: 0, files: [], at: NOON, tried: false, ...over }
}
function input(over: Partial<TimelineInput>): TimelineInput {
  const conversation = { ...newConversation('c', peer), last: 4, reached: 3, seen: 1 }
  return { me: 'alice', conversation, messages: [], changes: [], waiting: [], ops: [], online: true, readBefore: 0, atEnd: true, ...over }
}
const states = (items: ReturnType<typeof timeline>) => items.flatMap((item) => ('state' in item ? [item.state] : []))

test('only own messages have a delivery state', () => {
  const messages = [message(1, 'alice'), message(2, 'bob'), message(3, 'alice'), message(4, 'alice')]
  expect(states(timeline(input({ messages })))).toEqual(['read', undefined, 'delivered', 'sent'])
  const failed = { code: 'too_large', detail: '', retryable: false, retryAfter: 0, unknown: false, expected: 0 }
  const out = [waiting('a', { tried: true }), waiting('b'), waiting('x', { failed })]
  expect(states(timeline(input({ waiting: out, online: false })))).toEqual(['sending', 'queued', 'failed'])
})

test('a message in both the outbox and the history is shown once', () => {
  const items = timeline(input({ messages: [message(1, 'alice', { messageId: 'same' })], waiting: [waiting('same')] }))
  expect(items.map((item) => item.key)).toEqual(['day 1', 'id same'])
})

test('no message id collides with the key of another item', () => {
  const ids = ['day 1', 'unread', 'at 1', 'at 7', 'id unread', 'unread']
  const messages = [message(1, 'bob'), ...ids.map((messageId, at) => message(at + 2, 'alice', { messageId })), message(8, 'bob')]
  const keys = timeline(input({ messages, readBefore: 1 })).map((item) => item.key)
  expect(new Set(keys).size).toBe(messages.length + 2)
})

test('two devices may have used one id: both messages are there', () => {
  const twice = [message(1, 'alice', { messageId: 'same' }), message(2, 'alice', { messageId: 'same' })]
  expect(new Set(timeline(input({ messages: twice })).map((item) => item.key)).size).toBe(3)
})

test('changes appear between messages, and a marker precedes the first unread one', () => {
  const added = { conversation: 'c', number: 1, after: 2, by: 'bob', at: 0, what: { kind: 'added' as const, members: ['alice', 'eve'] } }
  const items = timeline(input({ messages: [message(2, 'bob'), message(3, 'bob')], changes: [added], readBefore: 2 }))
  expect(items.map((item) => (item.kind === 'note' ? item.text : item.kind))).toEqual(['day', 'message', 'bob added you, eve', 'unread', 'message'])
})

test('trailing changes appear only after the newest message', () => {
  const added = { conversation: 'c', number: 1, after: 4, by: 'bob', at: 0, what: { kind: 'added' as const, members: ['eve'] } }
  const kinds = (over: Partial<TimelineInput>) => timeline(input({ messages: [message(1, 'bob')], changes: [added], ...over })).map((item) => item.kind)
  expect(kinds({})).toEqual(['day', 'message', 'note'])
  expect(kinds({ atEnd: false })).toEqual(['day', 'message'])
})

test('pending operations are shown optimistically', () => {
  const ops = [{ id: 'w', conversation: 'c', seq: 1, kind: 'edit' as const, text: 'better', place: 1 }]
  expect(timeline(input({ messages: [message(1, 'alice')], ops }))[1]).toMatchObject({ message: { text: 'better' } })
})

test('an incomplete history yields the page to fetch', () => {
  const { conversation } = input({})
  expect(nextPageToFetch(conversation, [message(3, 'bob'), message(4, 'bob')], 2)).toBe(0)
  expect(nextPageToFetch(conversation, [message(1, 'bob'), message(4, 'bob')], 2)).toBe(4)
  expect(nextPageToFetch(conversation, [message(3, 'bob'), message(4, 'bob')], 50)).toBe(3)
  expect(nextPageToFetch(conversation, [message(1, 'bob'), message(2, 'bob')], 2, 3)).toBe(0)
  expect(nextPageToFetch(conversation, [message(1, 'bob')], 2, 3)).toBe(3)
  expect(nextPageToFetch({ ...conversation, first: 3 }, [message(3, 'bob'), message(4, 'bob')], 50)).toBe(0)
})

test('only http(s) URLs become links, and file metadata is parsed as text', () => {
  expect(splitLinks('see https://example.org/a?b=1, or javascript:alert(1)')).toEqual([
    { text: 'see ' }, { text: 'https://example.org/a?b=1', href: 'https://example.org/a?b=1' }, { text: ', or javascript:alert(1)' },
  ])
  expect(fileMetadata('/v1.0/asset/1#name=a%20b.png&type=image%2Fpng&size=7')).toEqual({ name: 'a b.png', type: 'image/png', size: 7 })
  const file = { asset: '1f'.repeat(16), name: 'a\u202e.jpg', type: 'Image/JPEG; a=b', size: 4 }
  expect(fileMetadata(`/asset/${file.asset}#name=b`, [file])).toEqual({ name: 'a.jpg', type: 'image/jpeg', size: 4 })
  expect(fileMetadata('/v1.0/asset/1')).toEqual({ name: 'File', type: '', size: 0 })
})

test('a summary shows the text, the file name or a placeholder', () => {
  const uris = ['/v1.0/asset/1#name=a.png']
  const lines = [{}, { text: '', uris }, { deleted: true, text: '' }, { seal: 'before' as const, text: '' }, { seal: 'opened' as const }]
  expect(lines.map((over) => messageSummary(message(1, 'bob', over)))).toEqual(['1', 'a.png', 'Message deleted', 'Encrypted message', '1'])
})

test('recent days are formatted relatively', () => {
  expect([formatDay(NOON, NOON), formatDay(NOON - 86_400_000, NOON)]).toEqual(['Today', 'Yesterday'])
  expect(formatShortDate(0)).toBe('')
})

test('enabling encryption is shown, but later handshakes are not', () => {
  const messages = [message(1, 'bob'), message(2, 'bob', { seal: 'beginning' }), message(3, 'bob'), message(4, 'alice', { seal: 'keys' }), message(5, 'bob')]
  expect(timeline(input({ messages })).map((item) => item.kind)).toEqual(['day', 'message', 'note', 'message', 'message'])
})
