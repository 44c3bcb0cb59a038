// Tests of the bounds on untrusted input, with hand-picked examples. The fuzz targets in fuzz/ look
// for other cases.

import { expect, test, vi } from 'vitest'
import { fetchResponse, readJson } from './http.js'
import { deriveConversationId, direct } from './ids.js'
import { newConversation, type Change, type Message } from './records.js'
import { memoryStorage } from './storage/memory.js'
import { Store } from './store.js'
import { keyOf } from './tables.js'
import { limitGraphemes } from './text.js'
import { parseQuery } from './tokenizer.js'

const peer = direct('mallory')
const conversation = deriveConversationId('alice', peer)
const MARKS = `a${'\u0301\u0316'.repeat(16_000)}`
const CUT_MARKS = `${MARKS.slice(0, 31)}\ufffd`

async function signedIn(storage = memoryStorage()): Promise<Store> {
  const store = new Store(storage)
  await store.account.signIn({
    user: 'alice',
    device: '1',
    access: 'a',
    refresh: 'r',
    renewAt: Infinity,
  })
  return store
}

test.each([
  'कार्त्स्न्य',
  'ཧྐྵྨླྺྼྻྂ',
  'น้ำ',
  '한글'.normalize('NFD'),
  'בְּרֵאשִׁ֖ית',
  '🇩🇪',
  '👩🏽\u200d❤\ufe0f\u200d💋\u200d👨🏿',
  '🏴\u{e0067}\u{e0062}\u{e0073}\u{e0063}\u{e0074}\u{e007f}',
  MARKS.slice(0, 32),
  'ကျောင်းသား',
  'ශ්\u200dරී',
  'അവന്\u200d',
])('legitimate text %# is not cut', (unit) => {
  expect(limitGraphemes(unit.repeat(100))).toBe(unit.repeat(100))
})

test.each(['\u0e33\u{1f3fd}\u200d©', '\u102c\u0301\u0316'])(
  'short graphemes that a browser shapes as one cluster are cut (%#)',
  (unit) => {
    expect([...limitGraphemes(unit.repeat(300))].length).toBe(32)
  },
)

test('a search composes no long run of marks, even if ignored characters divide it', ({
  onTestFinished,
}) => {
  const normalize = vi.spyOn(String.prototype, 'normalize')
  onTestFinished(() => normalize.mockRestore())
  expect(parseQuery('end')!(`a${'\u0e48\u0e38\u00ad'.repeat(1_000)} end`)).toBe(true)
  expect(normalize.mock.contexts.some((text) => /\p{M}{33}/u.test(String(text)))).toBe(false)
})

test('only the long clusters of a text are cut', () => {
  expect(limitGraphemes(`x ${MARKS} y ${MARKS.slice(0, 33)} z`)).toBe(
    `x ${CUT_MARKS} y ${CUT_MARKS} z`,
  )
})

test('a message that was stored without bounds is bounded when it is read', async () => {
  const storage = memoryStorage()
  const store = await signedIn(storage)
  const message: Message = {
    conversation,
    peer,
    seq: 1,
    sender: 'mallory',
    messageId: 'a',
    at: 1,
    replyTo: 0,
    edits: 0,
    deleted: false,
    reactions: [],
    text: MARKS,
    uris: [MARKS],
    custom: JSON.parse(`{"a":${'['.repeat(500)}${']'.repeat(500)}}`),
  }
  await storage.transaction('write', async (tx) => {
    await tx.put('messages', keyOf(message), message)
    await tx.put('conversations', conversation, {
      ...newConversation(conversation, peer),
      last: 1,
      lastMessage: message,
    })
  })
  const bounded = { ...message, text: CUT_MARKS, uris: [CUT_MARKS], custom: undefined }
  expect(await store.history.latest(conversation, 1)).toEqual([bounded])
  expect((await store.conversations.all())[0]?.lastMessage).toEqual(bounded)
})

test('a timeline has only the newest changes', async () => {
  const store = await signedIn()
  const rename = (number: number): Change => ({
    conversation,
    number,
    after: 0,
    by: 'mallory',
    at: 1,
    what: { kind: 'renamed', name: 'a' },
  })
  await store.record(
    [{ type: 'changes', changes: Array.from({ length: 1_200 }, (_, at) => rename(at + 1)) }],
    'alice',
    '1',
  )
  expect((await store.history.window(conversation, Infinity, () => 50)).changes[0]?.number).toBe(
    201,
  )
})

test('a response without an end fails', async () => {
  const fetch = async () =>
    new Response(new ReadableStream({ pull: (stream) => stream.enqueue(new Uint8Array(100)) }))
  await expect(fetchResponse({ fetch }, '', {}, { bytesMax: 1_000 })).rejects.toMatchObject({
    code: 'unavailable',
  })
})

test('the limits on JSON apply to its structure and names, and not to text or custom data', async () => {
  const harmless = { messageText: '\\"[{,'.repeat(400_000), custom: { name: 1 } }
  expect(await readJson(Response.json({ ...harmless, displayName: MARKS }))).toEqual({
    ...harmless,
    displayName: CUT_MARKS,
  })
  for (const json of [
    '<html>',
    '['.repeat(100) + ']'.repeat(100),
    `[${'0,'.repeat(1_000_000)}0]`,
  ]) {
    await expect(readJson(new Response(json))).rejects.toMatchObject({
      code: 'unavailable',
      retryable: true,
    })
  }
})
