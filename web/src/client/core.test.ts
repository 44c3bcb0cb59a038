// The core is played like a piece: events in, words and records out. No network, store or clock takes part.

import { describe, expect, test } from 'vitest'
import { Core, type Action, type Entry } from './core'
import type { Message, Outgoing, Problem } from './records'
import type { ClientWord, NodeWord } from './wire'

const A = '0a'.repeat(16)
const B = '0b'.repeat(16)

function outgoing(id: string, order: number, over: Partial<Outgoing> = {}): Outgoing {
  return { id, conversation: A, peer: { kind: 'direct', name: 'bob' }, order, place: order, text: id, replyTo: 0, files: [], at: 0, tried: false, ...over }
}
function problem(code: string, over: Partial<Problem> = {}): Problem {
  return { code, detail: '', retryable: false, retryAfter: 0, unknown: false, expected: 0, ...over }
}
function message(seq: number, conversation = A): Message {
  return {
    conversation, seq, sender: 'bob', peer: { kind: 'direct', name: 'alice' }, messageId: `m${seq}`, at: seq, text: `${seq}`,
    uris: [], replyTo: 0, edits: 0, deleted: false, reactions: [], chain: '',
  }
}

const said = (actions: Action[]) => actions.flatMap((action) => (action.do === 'say' ? [action.word] : []))
const recorded = (actions: Action[]) => actions.flatMap((action) => (action.do === 'record' ? [action.entry] : []))
const sends = (actions: Action[]) => said(actions).filter((word) => word.say === 'send')
type Sent = Extract<ClientWord, { say: 'send' }>

const HOME: Action = { do: 'dial', places: [''] }

/** A link opens, and this node welcomes it. */
function open(core: Core, now: number, { node = 1, nodes = [] as string[], renewAt = Infinity } = {}): Action[] {
  core.take({ kind: 'opened', token: 't', resume: '', renewAt }, now)
  return core.take({ kind: 'heard', word: { say: 'welcome', user: 'alice', device: '1', node, resume: '', nodes } }, now)
}
const caughtUp = (core: Core, now: number) => core.take({ kind: 'heard', word: { say: 'caughtUp' } }, now)

/** A core whose link is up at time 0, with these messages waiting. */
function linked(...messages: Outgoing[]): { core: Core; first: Action[] } {
  const core = new Core(() => 0.5)
  expect(core.take({ kind: 'tick' }, 0)).toContainEqual(HOME)
  open(core, 0)
  caughtUp(core, 0)
  return { core, first: core.take({ kind: 'waiting', messages, wishes: [] }, 0) }
}
function answer(core: Core, send: Sent, how: Partial<Extract<NodeWord, { say: 'sent' }>>, now = 1): Action[] {
  return core.take({ kind: 'heard', word: { say: 'sent', tag: send.tag, ...how } }, now)
}

describe('sending', () => {
  test('one message of a conversation is under way at a time, others do not wait for it', () => {
    const { core, first } = linked(outgoing('one', 1), outgoing('two', 2), outgoing('other', 1, { conversation: B }))
    expect(sends(first).map((send) => (send as Sent).message.id)).toEqual(['one', 'other'])
    const answered = answer(core, sends(first)[0] as Sent, { stored: { seq: 7, at: 5, order: 1 } })
    expect(recorded(answered)).toEqual([{ note: 'stored', id: 'one', seq: 7, at: 5, order: 1 }])
    expect(sends(answered)).toEqual([]) // Not before the store said what waits now.
    const next = core.take({ kind: 'waiting', messages: [outgoing('two', 2)], wishes: [] }, 2)
    expect(sends(next).map((send) => (send as Sent).message.id)).toEqual(['two'])
  })

  test('that a message is tried is recorded before it is said', () => {
    const { first } = linked(outgoing('one', 1))
    expect(first.map((action) => action.do)).toEqual(['record', 'say'])
    expect(recorded(first)).toEqual([{ note: 'tried', id: 'one' }])
  })

  test('what a lost link left without an answer is said again with the same id and number', () => {
    const { core, first } = linked(outgoing('one', 1))
    core.take({ kind: 'closed', code: 1006 }, 10)
    const again = open(core, 400, { node: 2 })
    expect((sends(again)[0] as Sent).message).toEqual((sends(first)[0] as Sent).message)
  })

  test('a message that is refused for its keys is sealed anew, and keeps its id and number', () => {
    for (const code of ['stale_epoch', 'rekey_due', 'encrypted_only', 'stale_members']) {
      const { core, first } = linked(outgoing('one', 1))
      const refused = answer(core, sends(first)[0] as Sent, { problem: problem(code) })
      expect(recorded(refused)).toEqual([{ note: 'unsealed', id: 'one', conversation: A, problem: problem(code) }])
      expect(sends(core.take({ kind: 'waiting', messages: [outgoing('one', 1)], wishes: [] }, 2))).toEqual([]) // The keys may be on their way.
      expect((sends(core.take({ kind: 'tick' }, 2_000))[0] as Sent).message).toMatchObject({ id: 'one', order: 1 })
    }
  })

  test('an unknown outcome waits longer each time and keeps the order', () => {
    const { core, first } = linked(outgoing('one', 1), outgoing('two', 2))
    const unknown = problem('unknown_outcome', { retryable: true, unknown: true })
    expect(sends(answer(core, sends(first)[0] as Sent, { problem: unknown }, 0))).toEqual([])
    expect(core.wakeAt).toBe(750)
    const second = core.take({ kind: 'tick' }, 750)
    expect((sends(second)[0] as Sent).message.id).toBe('one')
    answer(core, sends(second)[0] as Sent, { problem: unknown }, 750)
    expect(core.wakeAt).toBe(750 + 1_500)
  })

  test('a node that says when to come again is heeded', () => {
    const { core, first } = linked(outgoing('one', 1))
    answer(core, sends(first)[0] as Sent, { problem: problem('rate_limited', { retryable: true, retryAfter: 4_000 }) }, 0)
    expect(sends(core.take({ kind: 'tick' }, 3_999))).toEqual([])
    expect(sends(core.take({ kind: 'tick' }, 4_250))).toHaveLength(1)
  })

  test('a refused message fails with its reason and frees its number for the next', () => {
    const { core, first } = linked(outgoing('one', 4), outgoing('two', 5))
    const refusal = problem('too_large')
    const expected: Entry[] = [{ note: 'failed', id: 'one', problem: refusal }, { note: 'renumber', conversation: A, next: 4 }]
    expect(recorded(answer(core, sends(first)[0] as Sent, { problem: refusal }))).toEqual(expected)
  })

  test('whoever is just being added may not be a member yet: the message is tried again for a moment before it fails', () => {
    const { core, first } = linked(outgoing('one', 1))
    const refusal = problem('not_a_member')
    expect(recorded(answer(core, sends(first)[0] as Sent, { problem: refusal }, 0))).toEqual([])
    const [again] = sends(core.take({ kind: 'tick' }, 750))
    expect((again as Sent).message).toMatchObject({ id: 'one', order: 1 })
    expect(recorded(answer(core, again as Sent, { problem: refusal }, 3_000))).toContainEqual({ note: 'failed', id: 'one', problem: refusal })
  })

  test('out_of_order goes on from the number that is expected', () => {
    const { core, first } = linked(outgoing('one', 4))
    const answered = answer(core, sends(first)[0] as Sent, { problem: problem('out_of_order', { expected: 2 }) })
    expect(recorded(answered)).toEqual([{ note: 'renumber', conversation: A, next: 2 }])
  })

  test('a number that is taken is given up once; an id that is taken is a failure', () => {
    const { core, first } = linked(outgoing('one', 1))
    const conflict = problem('conflict')
    expect(recorded(answer(core, sends(first)[0] as Sent, { problem: conflict }))).toEqual([{ note: 'uncounted', id: 'one' }])
    const again = core.take({ kind: 'waiting', messages: [outgoing('one', 0, { tried: true })], wishes: [] }, 2)
    expect(recorded(answer(core, sends(again)[0] as Sent, { problem: conflict }))).toEqual([{ note: 'failed', id: 'one', problem: conflict }])
  })

  test('files go first, once, and their message and those after it wait', () => {
    const file = { name: 'a.png', type: 'image/png', size: 3 }
    const picture = outgoing('one', 1, { files: [file] })
    const { core, first } = linked(picture, outgoing('two', 2))
    expect(first).toEqual([{ do: 'upload', message: picture }])
    expect(core.take({ kind: 'tick' }, 5)).toEqual([])
    core.take({ kind: 'uploaded', message: picture }, 6)
    const done = outgoing('one', 1, { files: [{ ...file, uri: '/v1.0/asset/1' }] })
    expect(sends(core.take({ kind: 'waiting', messages: [done, outgoing('two', 2)], wishes: [] }, 7))).toHaveLength(1)
  })
})

test('a wish that is refused is given up, and somebody is told why', () => {
  const { core } = linked()
  const wish = { id: 'w', conversation: A, seq: 1, kind: 'edit' as const, text: 'x', place: 1 }
  const [asked] = said(core.take({ kind: 'waiting', messages: [], wishes: [wish] }, 1))
  const refusal = problem('too_many_edits')
  expect(core.take({ kind: 'heard', word: { say: 'changed', tag: (asked as { tag: number }).tag, problem: refusal } }, 2)).toEqual([
    { do: 'record', entry: { note: 'wished', id: 'w' } }, { do: 'tell', news: { news: 'refused', problem: refusal } },
  ])
})

describe('receiving', () => {
  test('a frame is recorded first and then confirmed, by the last message of each conversation', () => {
    const { core } = linked()
    const actions = core.take({ kind: 'heard', word: { say: 'deliver', messages: [message(1), message(2), message(9, B)] } }, 1)
    expect(actions[0]).toMatchObject({ do: 'record', entry: { note: 'messages' } })
    expect(said(actions)).toMatchObject([{ say: 'confirm', conversation: A, seq: 2, read: false }, { say: 'confirm', conversation: B, seq: 9 }])
  })

  test('what was read is said once, never backwards, and again on the next link', () => {
    const { core } = linked()
    expect(said(core.take({ kind: 'read', conversation: A, seq: 5 }, 1))).toMatchObject([{ say: 'confirm', seq: 5, read: true }])
    expect(core.take({ kind: 'read', conversation: A, seq: 3 }, 2)).toEqual([])
    core.take({ kind: 'closed', code: 1001 }, 3)
    expect(said(open(core, 4, { node: 2 }))).toEqual([])
    expect(said(caughtUp(core, 5))).toMatchObject([{ say: 'confirm', conversation: A, seq: 5, read: true }])
  })

  test('what was read on another device is read here', () => {
    const { core } = linked()
    const elsewhere = { say: 'confirmed' as const, tag: 0, conversation: A, read: 4 }
    expect(core.take({ kind: 'heard', word: elsewhere }, 1)).toEqual([{ do: 'record', entry: { note: 'read', conversation: A, seq: 4 } }])
  })

  test('what was read ahead on a page is not confirmed before it came in its turn', () => {
    const { core } = linked()
    core.take({ kind: 'closed', code: 1006 }, 1)
    open(core, 2)
    const deliver = (seq: number) => said(core.take({ kind: 'heard', word: { say: 'deliver', messages: [message(seq)] } }, 3))
    expect(said(core.take({ kind: 'read', conversation: A, seq: 3 }, 3))).toEqual([]) // A node sends nothing that it takes for received.
    expect(deliver(1)).toMatchObject([{ say: 'confirm', seq: 1, read: true }])
    expect(said(caughtUp(core, 4))).toEqual([])
    expect(deliver(2)).toMatchObject([{ say: 'confirm', seq: 2, read: true }])
    expect(deliver(3)).toMatchObject([{ say: 'confirm', seq: 3, read: true }])
    expect(deliver(4)).toMatchObject([{ say: 'confirm', seq: 4, read: false }])
  })

  test('what this device said itself counts as come', () => {
    const { core } = linked()
    core.take({ kind: 'heard', word: { say: 'deliver', messages: [message(6)] } }, 1)
    const [send] = sends(core.take({ kind: 'waiting', messages: [outgoing('one', 1)], wishes: [] }, 2))
    answer(core, send as Sent, { stored: { seq: 7, at: 5, order: 1 } })
    expect(said(core.take({ kind: 'read', conversation: A, seq: 7 }, 3))).toMatchObject([{ say: 'confirm', seq: 7, read: true }])
  })

  test('whoever was removed has left', () => {
    const { core } = linked()
    expect(recorded(core.take({ kind: 'heard', word: { say: 'left', conversation: A } }, 1))).toEqual([{ note: 'left', conversation: A }])
  })

  test('a page is not asked for again and again', () => {
    const { core } = linked()
    expect(said(core.take({ kind: 'fetch', conversation: A, before: 9 }, 1))).toHaveLength(1)
    expect(said(core.take({ kind: 'fetch', conversation: A, before: 9 }, 1_000))).toHaveLength(0)
    expect(said(core.take({ kind: 'fetch', conversation: A, before: 9 }, 10_001)).filter((word) => word.say === 'history')).toHaveLength(1)
  })
})

describe('the link', () => {
  test('a node that leaves keeps its link until there is another', () => {
    const { core } = linked(outgoing('one', 1))
    const leaving = core.take({ kind: 'heard', word: { say: 'goAway', resume: 'r2', nodes: ['b:1'] } }, 1)
    expect(leaving).toEqual([{ do: 'record', entry: { note: 'resume', token: 'r2' } }, { do: 'dial', places: ['', 'b:1'] }])
    expect(core.take({ kind: 'missed' }, 2)).toEqual([])
    expect(core.take({ kind: 'typing', conversation: A, on: true }, 3)).toHaveLength(1) // It still serves.
  })

  test('a page whose own address leads back to the node that leaves goes to another one', () => {
    const { core } = linked()
    const sentAway = () => core.take({ kind: 'heard', word: { say: 'goAway', resume: '', nodes: ['b:1', 'c:1'] } }, 1)
    const others: Action = { do: 'dial', places: ['b:1', 'c:1'] }
    expect(sentAway()).toEqual([{ do: 'dial', places: ['', 'b:1', 'c:1'] }])
    expect(open(core, 2)).toContainEqual(others)
    core.take({ kind: 'missed' }, 3)
    expect(sentAway()).toEqual([others]) // Not once more to the one that says it.
    expect(open(core, 4, { node: 2 }).filter((action) => action.do === 'dial')).toEqual([])
    expect(sentAway()).toEqual([{ do: 'dial', places: ['', 'b:1', 'c:1'] }])
  })

  test('when a node is gone without a word its page knows where others are', () => {
    const core = new Core(() => 0)
    core.take({ kind: 'tick' }, 0)
    open(core, 0, { nodes: ['b:1', 'c:1', 'd:1', 'e:1'] })
    expect(core.take({ kind: 'closed', code: 1006 }, 1)).toContainEqual({ do: 'dial', places: ['', 'b:1', 'c:1', 'd:1'] })
  })

  test('when the others have moved meanwhile it knows where to', () => {
    const core = new Core(() => 0)
    core.take({ kind: 'tick' }, 0)
    open(core, 0, { nodes: ['b:1', 'c:1'] })
    core.take({ kind: 'heard', word: { say: 'nodes', nodes: ['b:2', 'c:2'] } }, 1)
    expect(core.take({ kind: 'closed', code: 1006 }, 2)).toContainEqual({ do: 'dial', places: ['', 'b:2', 'c:2'] })
  })

  test('the token is renewed in time as long as there is a link, and asked for again when that fails', () => {
    const core = new Core(() => 0)
    core.take({ kind: 'tick' }, 0)
    open(core, 0, { renewAt: 6_000 })
    const lives = (now: number) => core.take({ kind: 'heard', word: { say: 'pong', tag: 0 } }, now)
    expect(core.wakeAt).toBe(6_000)
    expect(lives(5_999)).toEqual([])
    expect(lives(6_000)).toEqual([{ do: 'renew' }])
    expect(lives(10_999)).toEqual([])
    expect(lives(11_000)).toEqual([{ do: 'renew' }])
    core.take({ kind: 'renewed', renewAt: 60_000 }, 11_001)
    expect(lives(59_999)).toEqual([])
    expect(lives(60_000)).toEqual([{ do: 'renew' }])
  })

  test('a silent peer is asked for a sign of life and left when it gives none', () => {
    const { core } = linked()
    expect(core.wakeAt).toBe(8_000)
    expect(said(core.take({ kind: 'tick' }, 8_000))).toMatchObject([{ say: 'ping' }])
    expect(core.take({ kind: 'tick' }, 10_499)).toEqual([])
    expect(core.take({ kind: 'tick' }, 10_500)).toContainEqual({ do: 'hangUp' })
  })

  test('while an answer is due a dead peer is noticed within seconds, and a busy one is waited for', () => {
    const { core } = linked(outgoing('one', 1))
    const [ping] = said(core.take({ kind: 'tick' }, 1_500))
    expect(ping).toMatchObject({ say: 'ping' })
    core.take({ kind: 'heard', word: { say: 'pong', tag: (ping as { tag: number }).tag } }, 1_600)
    expect(said(core.take({ kind: 'tick' }, 3_100))).toMatchObject([{ say: 'ping' }])
    expect(core.take({ kind: 'tick' }, 5_600)).toContainEqual({ do: 'hangUp' })
  })

  test('a link that waits for its turn is left in peace for as long as the node says', () => {
    const { core } = linked(outgoing('one', 1))
    for (let now = 0; now < 30_000; now += 2_000) {
      expect(core.take({ kind: 'heard', word: { say: 'held', for: 2_000 } }, now)).toEqual([])
      core.take({ kind: 'heard', word: { say: 'other' } }, now + 1)
      expect(core.wakeAt).toBe(now + 3_500)
    }
    expect(said(core.take({ kind: 'tick' }, 31_500))).toMatchObject([{ say: 'ping' }])
    expect(core.take({ kind: 'tick' }, 34_000)).toContainEqual({ do: 'hangUp' })
  })

  test('where answers take long a link is left once, and then they are waited for', () => {
    const { core } = linked()
    core.take({ kind: 'tick' }, 8_000)
    expect(core.take({ kind: 'tick' }, 10_500)).toContainEqual({ do: 'hangUp' })
    open(core, 11_000)
    const [ping] = said(core.take({ kind: 'tick' }, 19_000))
    expect(core.wakeAt).toBe(21_500)
    const later = core.take({ kind: 'tick' }, 21_500)
    expect(later).toMatchObject([{ do: 'say', word: { say: 'ping' } }]) // So that the node hears something.
    expect(core.take({ kind: 'heard', word: { say: 'pong', tag: (ping as { tag: number }).tag } }, 23_000)).toEqual([])
    expect(core.take({ kind: 'tick' }, 27_999)).not.toContainEqual({ do: 'hangUp' })
    expect(core.take({ kind: 'tick' }, 28_000)).toContainEqual({ do: 'hangUp' })
  })

  test('dials come at longer and longer intervals, the first one nearly at once', () => {
    const { core } = linked()
    const pauses: number[] = []
    let now = 100
    for (let times = 0; times < 10; times += 1) {
      core.take(times === 0 ? { kind: 'closed', code: 1006 } : { kind: 'missed' }, now)
      pauses.push(core.wakeAt - now)
      now = core.wakeAt
      expect(core.take({ kind: 'tick' }, now)).toContainEqual(HOME)
    }
    expect(pauses[0]).toBeLessThan(250)
    expect(pauses).toEqual([...pauses].sort((a, b) => a - b))
    expect(pauses.at(-1)).toBe(30_000)
  })

  test('a refused token opens no other link', () => {
    const { core } = linked()
    expect(core.take({ kind: 'closed', code: 4401 }, 1)).toContainEqual({ do: 'doubt' })
    const told = core.take({ kind: 'heard', word: { say: 'problem', problem: problem('session_ended') } }, 2)
    expect(told).toContainEqual({ do: 'doubt' })
    expect(core.take({ kind: 'heard', word: { say: 'problem', problem: problem('overloaded') } }, 3)).not.toContainEqual({ do: 'doubt' })
  })
})
