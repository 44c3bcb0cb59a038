// Tests of the core state machine: events in, frames and records out, with no network, store or
// clock.

import { describe, expect, test, vi } from 'vitest'
import { Core, type Action, type StoreRecord } from './core.js'
import { fingerprint } from './ids.js'
import type { Problem } from './errors.js'
import type { Message, OutgoingMessage } from './records.js'
import type { Presence } from './types.js'
import type { ClientFrame, ServerFrame } from './wire.js'

const A = '0a'.repeat(16)
const B = '0b'.repeat(16)

function outgoing(
  id: string,
  order: number,
  overrides: Partial<OutgoingMessage> = {},
): OutgoingMessage {
  return {
    id,
    conversation: A,
    peer: { kind: 'direct', name: 'bob' },
    order,
    place: order,
    text: id,
    replyTo: 0,
    files: [],
    at: 0,
    tried: false,
    ...overrides,
  }
}
function problem(code: string, overrides: Partial<Problem> = {}): Problem {
  return {
    code,
    detail: '',
    retryable: false,
    retryAfter: 0,
    unknown: false,
    expected: 0,
    ...overrides,
  }
}
function message(seq: number, conversation = A): Message {
  return {
    conversation,
    seq,
    sender: 'bob',
    peer: { kind: 'direct', name: 'alice' },
    messageId: `m${seq}`,
    at: seq,
    text: `${seq}`,
    uris: [],
    replyTo: 0,
    edits: 0,
    deleted: false,
    reactions: [],
    chain: '',
  }
}

const framesSent = (actions: Action[]) =>
  actions.flatMap((action) => (action.type === 'sendFrame' ? [action.frame] : []))
const recorded = (actions: Action[]) =>
  actions.flatMap((action) => (action.type === 'record' ? [action.entry] : []))
const sends = (actions: Action[]) => framesSent(actions).filter((frame) => frame.type === 'send')
type Sent = Extract<ClientFrame, { type: 'send' }>

const DIAL_ORIGIN: Action = { type: 'dial', addresses: [''] }

/** Opens a connection and delivers the node's welcome. */
function open(
  core: Core,
  now: number,
  { node = 1, nodes = [] as string[], renewAt = Infinity } = {},
): Action[] {
  core.handle({ kind: 'opened', token: 't', resume: '', renewAt }, now)
  return core.handle(
    {
      kind: 'frame',
      frame: { type: 'welcome', user: 'alice', device: '1', node, resume: '', nodes },
    },
    now,
  )
}
const caughtUp = (core: Core, now: number) =>
  core.handle({ kind: 'frame', frame: { type: 'caughtUp' } }, now)

/** Returns a core that is connected at time 0, with these messages queued. */
function connected(...messages: OutgoingMessage[]): { core: Core; first: Action[] } {
  const core = new Core(() => 0.5)
  expect(core.handle({ kind: 'tick' }, 0)).toContainEqual(DIAL_ORIGIN)
  open(core, 0)
  caughtUp(core, 0)
  return { core, first: core.handle({ kind: 'outbox', messages, ops: [] }, 0) }
}
function respond(
  core: Core,
  send: Sent,
  result: Partial<Extract<ServerFrame, { type: 'sent' }>>,
  now = 1,
): Action[] {
  return core.handle({ kind: 'frame', frame: { type: 'sent', tag: send.tag, ...result } }, now)
}

test('the background state is in every hello, and a change is sent once', () => {
  const core = new Core(() => 0.5)
  const set = (background: boolean) =>
    framesSent(core.handle({ kind: 'background', background }, 0))
  const hello = () =>
    framesSent(core.handle({ kind: 'opened', token: 't', resume: '', renewAt: Infinity }, 0))
  expect(set(true)).toEqual([])
  expect(hello()).toMatchObject([{ type: 'hello', background: true }])
  expect(set(false)).toEqual([{ type: 'background', background: false }])
  expect(set(false)).toEqual([])
  expect(hello()).toMatchObject([{ type: 'hello', background: false }])
})

describe('sending', () => {
  test('each conversation has one message in flight and does not block others', () => {
    const { core, first } = connected(
      outgoing('one', 1),
      outgoing('two', 2),
      outgoing('other', 1, { conversation: B }),
    )
    expect(sends(first).map((send) => (send as Sent).message.id)).toEqual(['one', 'other'])
    const actions = respond(core, sends(first)[0] as Sent, { stored: { seq: 7, at: 5, order: 1 } })
    expect(recorded(actions)).toEqual([{ type: 'stored', id: 'one', seq: 7, at: 5, order: 1 }])
    expect(sends(actions)).toEqual([]) // Not until the outbox is reloaded.
    const next = core.handle({ kind: 'outbox', messages: [outgoing('two', 2)], ops: [] }, 2)
    expect(sends(next).map((send) => (send as Sent).message.id)).toEqual(['two'])
  })

  test('an attempt is recorded before the message is sent', () => {
    const { first } = connected(outgoing('one', 1))
    expect(first.map((action) => action.type)).toEqual(['record', 'sendFrame'])
    expect(recorded(first)).toEqual([{ type: 'tried', id: 'one' }])
  })

  test('an unanswered message is resent with the same id and order after a reconnect', () => {
    const { core, first } = connected(outgoing('one', 1))
    core.handle({ kind: 'closed', code: 1006 }, 10)
    const again = open(core, 400, { node: 2 })
    expect((sends(again)[0] as Sent).message).toEqual((sends(first)[0] as Sent).message)
  })

  test('a message refused for its keys is encrypted again with the same id and order', () => {
    for (const code of ['stale_epoch', 'rekey_due', 'encrypted_only', 'stale_members']) {
      const { core, first } = connected(outgoing('one', 1))
      const refused = respond(core, sends(first)[0] as Sent, { problem: problem(code) })
      expect(recorded(refused)).toEqual([
        { type: 'ciphertextRefused', id: 'one', conversation: A, problem: problem(code) },
      ])
      // The message is not resent at once, because the handshake that brings the new keys may still
      // be in flight.
      expect(
        sends(core.handle({ kind: 'outbox', messages: [outgoing('one', 1)], ops: [] }, 2)),
      ).toEqual([])
      expect((sends(core.handle({ kind: 'tick' }, 2_000))[0] as Sent).message).toMatchObject({
        id: 'one',
        order: 1,
      })
    }
  })

  test('an unknown outcome backs off exponentially and keeps the order', () => {
    const { core, first } = connected(outgoing('one', 1), outgoing('two', 2))
    const unknown = problem('unknown_outcome', { retryable: true, unknown: true })
    expect(sends(respond(core, sends(first)[0] as Sent, { problem: unknown }, 0))).toEqual([])
    expect(core.wakeAt).toBe(750)
    const second = core.handle({ kind: 'tick' }, 750)
    expect((sends(second)[0] as Sent).message.id).toBe('one')
    respond(core, sends(second)[0] as Sent, { problem: unknown }, 750)
    expect(core.wakeAt).toBe(750 + 1_500)
  })

  test('a retry-after hint is honoured', () => {
    const { core, first } = connected(outgoing('one', 1))
    respond(
      core,
      sends(first)[0] as Sent,
      { problem: problem('rate_limited', { retryable: true, retryAfter: 4_000 }) },
      0,
    )
    expect(sends(core.handle({ kind: 'tick' }, 3_999))).toEqual([])
    expect(sends(core.handle({ kind: 'tick' }, 4_250))).toHaveLength(1)
  })

  test('a refused message fails with its reason and frees its number for the next', () => {
    const { core, first } = connected(outgoing('one', 4), outgoing('two', 5))
    const refusal = problem('too_large')
    const expected: StoreRecord[] = [
      { type: 'failed', id: 'one', problem: refusal },
      { type: 'renumber', conversation: A, next: 4 },
    ]
    expect(recorded(respond(core, sends(first)[0] as Sent, { problem: refusal }))).toEqual(expected)
  })

  test('not_a_member is retried briefly, since the user may be being added', () => {
    const { core, first } = connected(outgoing('one', 1))
    const refusal = problem('not_a_member')
    expect(recorded(respond(core, sends(first)[0] as Sent, { problem: refusal }, 0))).toEqual([])
    const [again] = sends(core.handle({ kind: 'tick' }, 750))
    expect((again as Sent).message).toMatchObject({ id: 'one', order: 1 })
    expect(recorded(respond(core, again as Sent, { problem: refusal }, 3_000))).toContainEqual({
      type: 'failed',
      id: 'one',
      problem: refusal,
    })
  })

  describe('a refusal after a lost attempt', () => {
    const tried = () => outgoing('one', 1, { tried: true })
    const handshake = () => ({
      ...tried(),
      sealed: {
        epoch: 0,
        handshake: {
          commit: Uint8Array.of(),
          welcome: Uint8Array.of(),
          groupInfo: Uint8Array.of(),
          change: 0,
        },
      },
    })
    const load = (core: Core, now: number, ...messages: OutgoingMessage[]) =>
      core.handle({ kind: 'outbox', messages, ops: [] }, now)
    const close = (core: Core, now: number) => core.handle({ kind: 'closed', code: 1006 }, now)

    /**
     * Refuses every attempt from `now` on. Returns the time at which the core reports the message
     * as failed.
     */
    function refuse(core: Core, actions: Action[], code: string, now: number): number {
      for (
        ;
        now < 120_000;
        actions = core.handle({ kind: 'frame', frame: { type: 'other' } }, (now += 250))
      ) {
        const records = sends(actions).flatMap((send) =>
          recorded(respond(core, send, { problem: problem(code) }, now)),
        )
        if (records.some(({ type }) => type === 'failed')) return now
      }
      return Infinity
    }

    test.each([
      'not_a_member',
      'blocked',
      'not_allowed',
      'posting_not_allowed',
      'no_such_conversation',
      'no_such_message',
      'asset_not_accessible',
      'too_many_conversations',
      'quota_exceeded',
      'message_rejected',
      'policy_denied',
      'no_such_user',
    ])('%s is reported by the first retry after 10 s', (code) => {
      const { core } = connected(outgoing('one', 1))
      close(core, 1_000)
      expect(refuse(core, open(core, 1_000), code, 1_000)).toBe(12_250)
    })

    test('an attempt is also lost by a change of node, an unknown outcome or a reload', () => {
      const moved = connected(outgoing('one', 1))
      expect(refuse(moved.core, open(moved.core, 0, { node: 2 }), 'blocked', 0)).toBe(11_250)
      const unknown = connected(outgoing('one', 1))
      expect(
        refuse(
          unknown.core,
          respond(
            unknown.core,
            sends(unknown.first)[0]!,
            { problem: problem('unknown_outcome', { unknown: true }) },
            0,
          ),
          'blocked',
          0,
        ),
      ).toBe(11_250)
      for (const { core, first } of [connected(tried()), connected(handshake())])
        expect(refuse(core, first, 'blocked', 0)).toBe(11_250)
      // The same delay applies to a message that was already tried, but was missing when the outbox
      // was first loaded. A message is missing in this way while it waits for keys.
      const { core } = connected()
      expect(refuse(core, load(core, 0, tried()), 'blocked', 0)).toBe(11_250)
    })

    test('the message is not shown as failed if the lost attempt is stored', () => {
      const { core } = connected(outgoing('one', 1))
      close(core, 0)
      load(core, 0) // It waits for keys.
      load(core, 0, outgoing('one', 1))
      expect(
        recorded(respond(core, sends(open(core, 0))[0]!, { problem: problem('blocked') }, 0)),
      ).toEqual([])
      const [again] = sends(core.handle({ kind: 'tick' }, 750))
      expect(
        recorded(respond(core, again!, { stored: { seq: 3, at: 5, order: 1 } }, 750)),
      ).toMatchObject([{ type: 'stored', id: 'one' }])
    })

    test('the next message starts with a short backoff', () => {
      const { core, first } = connected(tried())
      const now = refuse(core, first, 'blocked', 0)
      respond(
        core,
        sends(load(core, now, outgoing('two', 1)))[0]!,
        { problem: problem('overloaded', { retryable: true }) },
        now,
      )
      expect(core.wakeAt).toBe(now + 750)
    })

    test('it is reported at once if it is irreversible, or if the loss is old', () => {
      for (const [code, now] of [
        ['too_large', 0],
        ['blocked', 10_000],
      ] as const) {
        const { core } = connected(outgoing('one', 1))
        close(core, 0)
        expect(refuse(core, open(core, now), code, now)).toBe(now)
      }
    })

    test('an answered attempt, an idle connection and a new handshake are no loss', () => {
      const { core, first } = connected(outgoing('one', 1))
      respond(core, sends(first)[0]!, { problem: problem('overloaded', { retryable: true }) }, 0)
      load(core, 0, tried())
      close(core, 0)
      expect(refuse(core, open(core, 0), 'blocked', 0)).toBe(0)
      const other = connected().core
      expect(refuse(other, load(other, 0, handshake()), 'not_allowed', 0)).toBe(0)
    })

    test('nothing is kept of a message that has left the outbox', () => {
      const set = vi.spyOn(Map.prototype, 'set')
      const { core } = connected(outgoing('one', 1))
      close(core, 0)
      respond(core, sends(open(core, 0))[0]!, { stored: { seq: 1, at: 1, order: 1 } }, 0)
      const maps = [...set.mock.contexts] as Map<unknown, unknown>[]
      set.mockRestore()
      expect(maps.some((map) => map.has('one'))).toBe(true)
      load(core, 10_000)
      expect(maps.some((map) => map.has('one'))).toBe(false)
    })
  })

  test('after a start, a send is repeated with the predecessor that the node names, and the next one follows it', () => {
    const { core, first } = connected(outgoing('abc', 4))
    expect(sends(first)).toMatchObject([{ predecessor: 0 }])
    const refused = respond(core, sends(first)[0] as Sent, {
      problem: problem('wrong_predecessor', { expected: 77 }),
    })
    expect(recorded(refused)).toEqual([])
    expect(sends(refused)).toMatchObject([{ message: { id: 'abc', order: 4 }, predecessor: 77 }])
    respond(core, sends(refused)[0] as Sent, { stored: { seq: 9, at: 5, order: 4 } })
    const next = core.handle(
      {
        kind: 'outbox',
        messages: [outgoing('two', 5), outgoing('other', 1, { conversation: B })],
        ops: [],
      },
      2,
    )
    expect(sends(next)).toMatchObject([{ predecessor: 0xba7816bf8f01 }, { predecessor: 0 }]) // SHA-256 of "abc".
  })

  test('a delayed attempt without a number is not stored after a later message', () => {
    const stored: string[] = []
    const arrive = ({ message, predecessor }: Sent) => {
      if (predecessor === (stored.length > 0 ? fingerprint(stored.at(-1)!) : 0))
        stored.push(message.id)
    }
    const delayed = sends(connected(outgoing('one', 0)).first)[0] as Sent
    // The page is reloaded and sends the message again. This second attempt is refused only after
    // 10 s, by which time the delayed first attempt should have reached the cluster.
    const { core, first } = connected(outgoing('one', 0, { tried: true }), outgoing('two', 1))
    respond(core, sends(first)[0] as Sent, { problem: problem('not_allowed') }, 10_000)
    arrive(
      sends(
        core.handle({ kind: 'outbox', messages: [outgoing('two', 1)], ops: [] }, 10_001),
      )[0] as Sent,
    )
    arrive(delayed)
    expect(stored).toEqual(['two'])
  })

  test('out_of_order renumbers from the expected number', () => {
    const { core, first } = connected(outgoing('one', 4))
    const actions = respond(core, sends(first)[0] as Sent, {
      problem: problem('out_of_order', { expected: 2 }),
    })
    expect(recorded(actions)).toEqual([{ type: 'renumber', conversation: A, next: 2 }])
  })

  test('a conflict is retried once without an order number, then fails', () => {
    const { core, first } = connected(outgoing('one', 1))
    const conflict = problem('conflict')
    expect(recorded(respond(core, sends(first)[0] as Sent, { problem: conflict }))).toEqual([
      { type: 'unnumbered', id: 'one' },
    ])
    const again = core.handle(
      { kind: 'outbox', messages: [outgoing('one', 0, { tried: true })], ops: [] },
      2,
    )
    expect(recorded(respond(core, sends(again)[0] as Sent, { problem: conflict }))).toEqual([
      { type: 'failed', id: 'one', problem: conflict },
    ])
  })

  test('attachments are uploaded once, before their message and later ones', () => {
    const file = { name: 'a.png', type: 'image/png', size: 3 }
    const picture = outgoing('one', 1, { files: [file] })
    const { core, first } = connected(picture, outgoing('two', 2))
    expect(first).toEqual([{ type: 'upload', message: picture }])
    expect(core.handle({ kind: 'tick' }, 5)).toEqual([])
    core.handle({ kind: 'uploaded', message: picture }, 6)
    const done = outgoing('one', 1, { files: [{ ...file, uri: '/v1.0/asset/1' }] })
    expect(
      sends(core.handle({ kind: 'outbox', messages: [done, outgoing('two', 2)], ops: [] }, 7)),
    ).toHaveLength(1)
  })
})

test('a refused operation is dropped and reported', () => {
  const { core } = connected()
  const op = { id: 'w', conversation: A, seq: 1, kind: 'edit' as const, text: 'x', place: 1 }
  const [request] = framesSent(core.handle({ kind: 'outbox', messages: [], ops: [op] }, 1))
  const refusal = problem('too_many_edits')
  expect(
    core.handle(
      {
        kind: 'frame',
        frame: { type: 'changed', tag: (request as { tag: number }).tag, problem: refusal },
      },
      2,
    ),
  ).toEqual([{ type: 'record', entry: { type: 'opCompleted', id: 'w', problem: refusal } }])
})

describe('receiving', () => {
  test('a frame is recorded first and then confirmed, by the last message of each conversation', () => {
    const { core } = connected()
    const actions = core.handle(
      {
        kind: 'frame',
        frame: { type: 'deliver', messages: [message(1), message(2), message(9, B)] },
      },
      1,
    )
    expect(actions[0]).toMatchObject({ type: 'record', entry: { type: 'messages' } })
    expect(framesSent(actions)).toMatchObject([
      { type: 'confirm', conversation: A, seq: 2, read: false },
      { type: 'confirm', conversation: B, seq: 9 },
    ])
  })

  test('a read is confirmed once, never backwards, and again after a reconnect', () => {
    const { core } = connected()
    expect(framesSent(core.handle({ kind: 'read', conversation: A, seq: 5 }, 1))).toMatchObject([
      { type: 'confirm', seq: 5, read: true },
    ])
    expect(core.handle({ kind: 'read', conversation: A, seq: 3 }, 2)).toEqual([])
    core.handle({ kind: 'closed', code: 1001 }, 3)
    expect(framesSent(open(core, 4, { node: 2 }))).toEqual([])
    expect(framesSent(caughtUp(core, 5))).toMatchObject([
      { type: 'confirm', conversation: A, seq: 5, read: true },
    ])
  })

  test('a read on another device is recorded', () => {
    const { core } = connected()
    const elsewhere = { type: 'confirmed' as const, tag: 0, conversation: A, read: 4 }
    expect(core.handle({ kind: 'frame', frame: elsewhere }, 1)).toEqual([
      { type: 'record', entry: { type: 'read', conversation: A, seq: 4, acknowledged: true } },
    ])
  })

  test('a read of a history page is not confirmed before in-order delivery', () => {
    const { core } = connected()
    core.handle({ kind: 'closed', code: 1006 }, 1)
    open(core, 2)
    const deliver = (seq: number) =>
      framesSent(
        core.handle({ kind: 'frame', frame: { type: 'deliver', messages: [message(seq)] } }, 3),
      )
    // The read confirmation is held back until the messages have been delivered, because a node
    // does not deliver messages that are already confirmed.
    expect(framesSent(core.handle({ kind: 'read', conversation: A, seq: 3 }, 3))).toEqual([])
    expect(deliver(1)).toMatchObject([{ type: 'confirm', seq: 1, read: true }])
    expect(framesSent(caughtUp(core, 4))).toEqual([])
    expect(deliver(2)).toMatchObject([{ type: 'confirm', seq: 2, read: true }])
    expect(deliver(3)).toMatchObject([{ type: 'confirm', seq: 3, read: true }])
    expect(deliver(4)).toMatchObject([{ type: 'confirm', seq: 4, read: false }])
  })

  test('an own message counts as delivered', () => {
    const { core } = connected()
    core.handle({ kind: 'frame', frame: { type: 'deliver', messages: [message(6)] } }, 1)
    const [send] = sends(
      core.handle({ kind: 'outbox', messages: [outgoing('one', 1)], ops: [] }, 2),
    )
    respond(core, send as Sent, { stored: { seq: 7, at: 5, order: 1 } })
    expect(framesSent(core.handle({ kind: 'read', conversation: A, seq: 7 }, 3))).toMatchObject([
      { type: 'confirm', seq: 7, read: true },
    ])
  })

  test('a new group makes the client fetch its entry', () => {
    const { core } = connected()
    expect(
      core.handle({ kind: 'frame', frame: { type: 'newGroup', conversation: A } }, 1),
    ).toContainEqual({ type: 'fetchEntry', conversation: A, reason: 'joined' })
  })

  test('a left frame is recorded', () => {
    const { core } = connected()
    expect(
      recorded(core.handle({ kind: 'frame', frame: { type: 'left', conversation: A } }, 1)),
    ).toEqual([{ type: 'left', conversation: A }])
  })

  test('a history page is recorded with the changes of its conversation that overtook it', () => {
    const { core } = connected()
    const [request] = framesSent(
      core.handle({ kind: 'fetch', conversation: A, before: 2 }, 1),
    ).filter((frame) => frame.type === 'history')
    const deletion = {
      conversation: A,
      number: 1,
      after: 1,
      by: 'bob',
      at: 1,
      what: { kind: 'deleted' as const, seq: 1 },
    }
    core.handle(
      {
        kind: 'frame',
        frame: { type: 'changes', changes: [deletion, { ...deletion, conversation: B }] },
      },
      2,
    )
    const page = {
      type: 'page' as const,
      tag: request!.tag,
      conversation: A,
      messages: [message(1)],
      expired: 0,
      last: 1,
    }
    expect(recorded(core.handle({ kind: 'frame', frame: page }, 3))).toMatchObject([
      { page: { changes: [deletion] } },
    ])
  })

  test('repeated requests for a history page are rate limited', () => {
    const { core } = connected()
    expect(framesSent(core.handle({ kind: 'fetch', conversation: A, before: 9 }, 1))).toHaveLength(
      1,
    )
    expect(
      framesSent(core.handle({ kind: 'fetch', conversation: A, before: 9 }, 1_000)),
    ).toHaveLength(0)
    expect(
      framesSent(core.handle({ kind: 'fetch', conversation: A, before: 9 }, 10_001)).filter(
        (frame) => frame.type === 'history',
      ),
    ).toHaveLength(1)
  })
})

describe('connection', () => {
  test('after goAway the old connection is used until a new one opens', () => {
    const { core } = connected(outgoing('one', 1))
    const leaving = core.handle(
      { kind: 'frame', frame: { type: 'goAway', resume: 'r2', nodes: ['b:1'] } },
      1,
    )
    expect(leaving).toEqual([
      { type: 'record', entry: { type: 'resume', token: 'r2' } },
      { type: 'dial', addresses: ['', 'b:1'] },
    ])
    expect(core.handle({ kind: 'dialFailed' }, 2)).toEqual([])
    // The current connection is still usable.
    expect(core.handle({ kind: 'typing', conversation: A, on: true }, 3)).toHaveLength(1)
  })

  test('dials other nodes when the origin routes back to the draining node', () => {
    const { core } = connected()
    let now = 0
    const goAway = () =>
      core.handle(
        { kind: 'frame', frame: { type: 'goAway', resume: '', nodes: ['b:1', 'c:1'] } },
        (now += 20_000),
      )
    const others: Action = { type: 'dial', addresses: ['b:1', 'c:1'] }
    expect(goAway()).toEqual([{ type: 'dial', addresses: ['', 'b:1', 'c:1'] }])
    expect(open(core, now)).toContainEqual(others)
    core.handle({ kind: 'dialFailed' }, now)
    expect(goAway()).toEqual([others]) // Skips the origin this time.
    expect(open(core, now, { node: 2 }).filter((action) => action.type === 'dial')).toEqual([])
    expect(goAway()).toEqual([{ type: 'dial', addresses: ['', 'b:1', 'c:1'] }])
  })

  test('moves to the node that goAway names first, and sends an unanswered message there', () => {
    const { core, first } = connected(outgoing('one', 1))
    core.handle({ kind: 'frame', frame: { type: 'goAway', resume: '', nodes: ['c:1', 'b:1'] } }, 1)
    expect(open(core, 2, { nodes: ['b:1', 'c:1'] })).toContainEqual({
      type: 'dial',
      addresses: ['c:1', 'b:1'],
    })
    const moved = open(core, 3, { node: 3 })
    expect(sends(moved)).toMatchObject([{ message: { id: 'one', order: 1 } }])
    expect(sends(moved)[0]!.tag).not.toBe(sends(first)[0]!.tag)
    expect(recorded(moved).filter(({ type }) => type === 'failed')).toEqual([])
  })

  test('tries another node after unavailable, and reports and backs off if that one fails too', () => {
    const { core, first } = connected(outgoing('one', 1))
    const dials = (actions: Action[]) => actions.filter((action) => action.type === 'dial')
    const states = (actions: Action[]) =>
      actions.flatMap((action) =>
        action.type === 'emit' && action.update.kind === 'connection'
          ? [action.update.problem?.code]
          : [],
      )
    const answer = (actions: Action[], result: object, now: number) =>
      core.handle(
        {
          kind: 'frame',
          frame: { type: 'sent', tag: sends(actions)[0]!.tag, ...result } as ServerFrame,
        },
        now,
      )
    const unavailable = { problem: problem('unavailable', { retryable: true }) }
    const once = answer(first, unavailable, 1)
    expect([dials(once), states(once)]).toEqual([[DIAL_ORIGIN], []])
    const twice = answer(open(core, 2, { node: 2 }), unavailable, 3)
    expect([dials(twice), states(twice)]).toEqual([[], ['unavailable']])
    expect(dials(core.handle({ kind: 'tick' }, 3_700))).toEqual([])
    expect(dials(core.handle({ kind: 'tick' }, 3_800))).toHaveLength(1)
    const third = open(core, 3_900, { node: 3 })
    expect(states(third)).toEqual(['unavailable'])
    expect(states(answer(third, { stored: { seq: 1, at: 1, order: 1 } }, 4_000))).toEqual([
      undefined,
    ])
  })

  test('dials another node first after one has refused the connection as unavailable', () => {
    const core = new Core(() => 0)
    open(core, 0, { nodes: ['b:1', 'c:1'] })
    core.handle({ kind: 'frame', frame: { type: 'problem', problem: problem('unavailable') } }, 1)
    expect(core.handle({ kind: 'closed', code: 1011 }, 1)).toContainEqual({
      type: 'dial',
      addresses: ['b:1', 'c:1', ''],
    })
  })

  test('falls back to the advertised nodes when the connection drops', () => {
    const core = new Core(() => 0)
    core.handle({ kind: 'tick' }, 0)
    open(core, 0, { nodes: ['b:1', 'c:1', 'd:1', 'e:1'] })
    expect(core.handle({ kind: 'closed', code: 1006 }, 1)).toContainEqual({
      type: 'dial',
      addresses: ['', 'b:1', 'c:1', 'd:1'],
    })
  })

  test('uses updated node addresses', () => {
    const core = new Core(() => 0)
    core.handle({ kind: 'tick' }, 0)
    open(core, 0, { nodes: ['b:1', 'c:1'] })
    core.handle({ kind: 'frame', frame: { type: 'nodes', nodes: ['b:2', 'c:2'] } }, 1)
    expect(core.handle({ kind: 'closed', code: 1006 }, 2)).toContainEqual({
      type: 'dial',
      addresses: ['', 'b:2', 'c:2'],
    })
  })

  test('the token is refreshed on time while connected, and retried on failure', () => {
    const core = new Core(() => 0)
    core.handle({ kind: 'tick' }, 0)
    open(core, 0, { renewAt: 6_000 })
    const pong = (now: number) =>
      core.handle({ kind: 'frame', frame: { type: 'pong', tag: 0 } }, now)
    expect(core.wakeAt).toBe(6_000)
    expect(pong(5_999)).toEqual([])
    expect(pong(6_000)).toEqual([{ type: 'refreshToken' }])
    expect(pong(10_999)).toEqual([])
    expect(pong(11_000)).toEqual([{ type: 'refreshToken' }])
    core.handle({ kind: 'tokenRefreshed', renewAt: 60_000 }, 11_001)
    expect(pong(59_999)).toEqual([])
    expect(pong(60_000)).toEqual([{ type: 'refreshToken' }])
  })

  test('a silent node is pinged and dropped if it does not respond', () => {
    const { core } = connected()
    expect(core.wakeAt).toBe(8_000)
    expect(framesSent(core.handle({ kind: 'tick' }, 8_000))).toMatchObject([{ type: 'ping' }])
    expect(core.handle({ kind: 'tick' }, 10_499)).toEqual([])
    expect(core.handle({ kind: 'tick' }, 10_500)).toContainEqual({ type: 'disconnect' })
  })

  test('with a request in flight, a dead node is detected in seconds and a busy one kept', () => {
    const { core } = connected(outgoing('one', 1))
    const [ping] = framesSent(core.handle({ kind: 'tick' }, 1_500))
    expect(ping).toMatchObject({ type: 'ping' })
    core.handle(
      { kind: 'frame', frame: { type: 'pong', tag: (ping as { tag: number }).tag } },
      1_600,
    )
    expect(framesSent(core.handle({ kind: 'tick' }, 3_100))).toMatchObject([{ type: 'ping' }])
    expect(core.handle({ kind: 'tick' }, 5_600)).toContainEqual({ type: 'disconnect' })
  })

  test('timeouts grow after a connection times out', () => {
    const { core } = connected()
    core.handle({ kind: 'tick' }, 8_000)
    expect(core.handle({ kind: 'tick' }, 10_500)).toContainEqual({ type: 'disconnect' })
    open(core, 11_000)
    const [ping] = framesSent(core.handle({ kind: 'tick' }, 19_000))
    expect(core.wakeAt).toBe(21_500)
    const later = core.handle({ kind: 'tick' }, 21_500)
    // The client pings before the node would time out the idle connection.
    expect(later).toMatchObject([{ type: 'sendFrame', frame: { type: 'ping' } }])
    expect(
      core.handle(
        { kind: 'frame', frame: { type: 'pong', tag: (ping as { tag: number }).tag } },
        23_000,
      ),
    ).toEqual([])
    expect(core.handle({ kind: 'tick' }, 27_999)).not.toContainEqual({ type: 'disconnect' })
    expect(core.handle({ kind: 'tick' }, 28_000)).toContainEqual({ type: 'disconnect' })
  })

  test('reconnects back off exponentially, starting almost immediately', () => {
    const { core } = connected()
    const pauses: number[] = []
    let now = 100
    for (let times = 0; times < 10; times += 1) {
      core.handle(times === 0 ? { kind: 'closed', code: 1006 } : { kind: 'dialFailed' }, now)
      pauses.push(core.wakeAt - now)
      now = core.wakeAt
      expect(core.handle({ kind: 'tick' }, now)).toContainEqual(DIAL_ORIGIN)
    }
    expect(pauses[0]).toBeLessThan(250)
    expect(pauses).toEqual([...pauses].sort((a, b) => a - b))
    expect(pauses.at(-1)).toBe(30_000)
  })

  test('a rejected token is invalidated', () => {
    const { core } = connected()
    expect(core.handle({ kind: 'closed', code: 4401 }, 1)).toContainEqual({
      type: 'invalidateToken',
    })
    const actions = core.handle(
      { kind: 'frame', frame: { type: 'problem', problem: problem('session_ended') } },
      2,
    )
    expect(actions).toContainEqual({ type: 'invalidateToken' })
    expect(
      core.handle({ kind: 'frame', frame: { type: 'problem', problem: problem('overloaded') } }, 3),
    ).not.toContainEqual({ type: 'invalidateToken' })
  })
})

test('watching presence does not time out the connection', () => {
  const { core } = connected()
  expect(framesSent(core.handle({ kind: 'watch', users: ['bob'] }, 0))).toMatchObject([
    { type: 'watch', users: ['bob'] },
  ])
  expect(
    core.handle({ kind: 'frame', frame: { type: 'presence', users: [] } }, 20_000),
  ).not.toContainEqual({ type: 'disconnect' })
})

test('the watch list is sent again with backoff while the node has no room for an entry', () => {
  const { core } = connected()
  core.handle({ kind: 'watch', users: ['bob'] }, 0)
  const unknown = { user: 'bob', online: false, lastSeen: 0, allowed: false }
  const receive = (presence: Presence, now: number) =>
    core.handle({ kind: 'frame', frame: { type: 'presence', users: [presence] } }, now)
  const listsSent = (now: number) =>
    framesSent(core.handle({ kind: 'tick' }, now)).filter(({ type }) => type === 'watch')
  let now = 0
  for (const delay of [1_500, 3_000, 6_000]) {
    receive({ ...unknown, pending: true }, now)
    receive({ ...unknown, pending: true }, now)
    now += delay
    expect(core.wakeAt).toBe(now)
    expect(listsSent(now - 1)).toEqual([])
    expect(listsSent(now)).toMatchObject([{ users: ['bob'] }])
  }
  receive(unknown, now)
  expect(listsSent(now + 60_000)).toEqual([]) // The node keeps an entry that is not allowed.
})

test('an idle WebTransport connection to a dead node is left after five seconds, long before its idle timeout', () => {
  const core = new Core(() => 0.5)
  core.handle(
    { kind: 'opened', token: 't', resume: '', renewAt: Infinity, transport: 'webtransport' },
    0,
  )
  core.handle(
    {
      kind: 'frame',
      frame: { type: 'welcome', user: 'alice', device: '1', node: 1, resume: '', nodes: [] },
    },
    0,
  )
  expect(framesSent(core.handle({ kind: 'tick' }, core.wakeAt))).toMatchObject([{ type: 'ping' }])
  expect(core.wakeAt).toBe(5_000)
  expect(core.handle({ kind: 'tick' }, 5_000)).toContainEqual({ type: 'disconnect' })
})
