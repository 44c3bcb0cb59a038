// Elects the one client that owns the connection, among the tabs that share a storage.
//
// The tab that holds a Web Lock is the leader; when it closes, another tab takes over. Durable data
// goes through the store, and only transient messages pass between tabs. A client whose storage is
// not shared is always the leader.
//
// A tab withdraws from the election while the browser freezes it. If a leader stops running without
// notice, it keeps its lock. A visible tab that gets no reply from the leader therefore steals the
// lock.

import type { CoreEvent, LiveEvent } from './core.js'
import type { Engine } from './engine.js'
import { CLOSED, localProblem } from './errors.js'
import { Foreground } from './foreground.js'
import { generateId } from './ids.js'
import type { KeyCall, KeyResult } from './keys/calls.js'
import type { StoreUpdate } from './store.js'

/** An event that is broadcast to all tabs. */
export type TabEvent =
  | { kind: 'changed'; updates: StoreUpdate[] }
  | { kind: 'live'; update: LiveEvent }
  | { kind: 'session' }
  | { kind: 'profile'; userId: string }

/** What a tab asks of the leader. */
type LeaderRequest =
  | { request: CoreEvent }
  | { outboxChanged: true }
  | { probe: true }
  | { tab: string; watch: string[] }
  | { callId: string; call: KeyCall }
type TabMessage =
  LeaderRequest | { leading: true } | { event: TabEvent } | { callId: string; result: KeyResult }

/**
 * How long to wait for the leader's reply. It allows for a leader in a background tab, which
 * browsers let run only once a second.
 */
const LEADER_TIMEOUT_MS = 3_000
/**
 * A call to the leader is repeated at this interval, because there may have been no leader when it
 * was first sent.
 */
const CALL_RETRY_MS = 500
/**
 * The timeout for a call to the leader. It is long because the call may have to wait for the
 * encryption module to be downloaded.
 */
const CALL_TIMEOUT_MS = 120_000
const CALL_TIMED_OUT = localProblem(
  'unavailable',
  'The encryption module did not answer in time.',
  {
    retryable: true,
    unknown: true,
  },
)
/** The most users whose presence the cluster lets one connection watch. */
export const WATCHED_USERS_MAX = 500

/** Whether this runtime can coordinate tabs. A page that is not a secure context cannot. */
export function canShare(): boolean {
  return typeof document !== 'undefined' && typeof navigator !== 'undefined' && !!navigator.locks
}

const isHidden = () => typeof document !== 'undefined' && document.hidden

export class Tabs {
  readonly #id = generateId()
  /** Undefined if no other tab can share the storage. */
  readonly #name: string | undefined
  #channel: BroadcastChannel | undefined
  readonly #foreground: Foreground
  readonly #listening = new AbortController()
  #createEngine: (() => Engine) | undefined
  #engine: Engine | undefined
  #release: ((options?: { isFreezing?: boolean }) => void) | undefined
  #stopping: Promise<void> | undefined
  #leaderProbe: ReturnType<typeof setTimeout> | undefined
  #lastExclusive: Promise<unknown> = Promise.resolve()
  /** The latest connection and presence events, replayed to tabs that open later. */
  readonly #latestEvents = new Map<string, LiveEvent>()
  /**
   * The users whose presence each tab watches, by tab. The tab with the most recent request comes
   * last.
   */
  readonly #watched = new Map<string, string[]>()
  /** This tab's calls that wait for their result, by id. */
  readonly #calls = new Map<string, (result: KeyResult) => void>()
  /**
   * The calls that this tab is running as the leader. They are tracked so that a call whose request
   * is repeated runs only once.
   */
  readonly #servedCalls = new Set<string>()

  constructor(
    sharedName: string | undefined,
    private readonly onEvent: (event: TabEvent) => void,
  ) {
    this.#name = canShare() ? sharedName : undefined
    this.#foreground = new Foreground(this.#name)
    if (this.#name !== undefined) {
      this.#channel = new BroadcastChannel(this.#name)
      this.#channel.onmessage = ({ data }: MessageEvent<TabMessage>) => this.#onMessage(data)
    }
    if (typeof document === 'undefined') return
    const { signal } = this.#listening
    addEventListener('online', () => this.retryNow(), { signal })
    document.addEventListener(
      'visibilitychange',
      () => {
        if (!isHidden()) this.retryNow()
      },
      { signal },
    )
    if (this.#name === undefined) return
    document.addEventListener('freeze', () => this.#release?.({ isFreezing: true }), { signal })
    document.addEventListener('resume', () => this.elect(this.#createEngine), { signal })
  }

  /**
   * Enters this tab in the leader election for a session. If `createEngine` is undefined, the tab
   * withdraws from the election instead.
   */
  elect(createEngine: (() => Engine) | undefined): void {
    this.#release?.()
    this.#release = undefined
    this.#latestEvents.clear()
    this.#createEngine = createEngine
    this.#acquireLeadership()
    this.#probeLeader()
  }

  /**
   * Runs `body` exclusively: no other call of this method runs at the same time, in this tab or
   * another.
   */
  exclusively<T>(body: () => Promise<T>): Promise<T> {
    if (this.#name !== undefined)
      return navigator.locks.request(`${this.#name}-token`, body) as Promise<T>
    const result = this.#lastExclusive.then(body)
    this.#lastExclusive = result.catch(() => {})
    return result
  }

  /** Passes a transient request to the leader. */
  request(event: CoreEvent): void {
    this.#ask({ request: event })
  }

  /** Has the leader call its encryption module. */
  callKeys(call: KeyCall): Promise<KeyResult> {
    const callId = generateId()
    return new Promise((resolve) => {
      const ask = () => {
        if (!this.#createEngine) return finish({ problem: CLOSED })
        this.#ask({ callId, call })
        this.#probeLeader()
      }
      const retries = setInterval(ask, CALL_RETRY_MS)
      const timeout = setTimeout(() => finish({ problem: CALL_TIMED_OUT }), CALL_TIMEOUT_MS)
      const finish = (result: KeyResult) => {
        clearInterval(retries)
        clearTimeout(timeout)
        this.#calls.delete(callId)
        resolve(result)
      }
      this.#calls.set(callId, finish)
      ask()
    })
  }

  watch(users: string[]): void {
    this.#ask({ tab: this.#id, watch: users })
  }

  setBackground(background: boolean | undefined): void {
    this.#foreground.setBackground(background)
  }

  retryNow(): void {
    this.request({ kind: 'retryNow' })
    this.#probeLeader()
  }

  outboxChanged(): void {
    this.broadcast({ kind: 'changed', updates: [] })
    this.#ask({ outboxChanged: true })
    this.#probeLeader()
  }

  /** Tells all tabs, including this one. */
  broadcast(event: TabEvent): void {
    if (event.kind === 'live') {
      const { update } = event
      if (update.kind === 'connection') this.#latestEvents.set('connection', update)
      if (update.kind === 'presence')
        for (const presence of update.users)
          this.#latestEvents.set(`presence ${presence.user}`, {
            kind: 'presence',
            users: [presence],
          })
    }
    this.#post({ event })
    this.onEvent(event)
  }

  async close(): Promise<void> {
    this.#listening.abort()
    this.#foreground.close()
    clearTimeout(this.#leaderProbe)
    await this.#engine?.flush()
    if (!this.#engine) this.watch([])
    this.elect(undefined)
    await this.#stopping
    for (const finish of this.#calls.values()) finish({ problem: CLOSED })
    this.#channel?.close()
    this.#channel = undefined
  }

  /** Queues for the leader lock. `steal` takes it from an unresponsive tab. */
  #acquireLeadership(steal = false): void {
    const createEngine = this.#createEngine
    if (!createEngine) return
    const abort = new AbortController()
    let resign = (_isFreezing: boolean) => {}
    this.#release?.()
    this.#release = ({ isFreezing = false } = {}) => {
      abort.abort()
      resign(isFreezing)
    }
    const lead = () =>
      new Promise<void>((resolve) => {
        if (abort.signal.aborted) return resolve()
        const engine = (this.#engine = createEngine())
        const stopObserving = this.#foreground.observe((background) =>
          engine.dispatch({ kind: 'background', background }),
        )
        resign = (isFreezing) => {
          stopObserving()
          if (this.#engine === engine) this.#engine = undefined
          this.#stopping = engine.stop()
          // A resigning leader normally holds the lock until the engine's current batch ends. A
          // frozen tab cannot finish the batch, so it releases the lock at once. That is safe:
          // either the batch is dropped, or its store transaction runs before those of the next
          // leader.
          resolve(isFreezing ? undefined : this.#stopping)
        }
      })
    if (this.#name === undefined) return void lead()
    // The lock name must not change: tabs of different releases share it.
    navigator.locks
      .request(`${this.#name}-link`, steal ? { steal } : { signal: abort.signal }, lead)
      .catch(() => {
        // The request fails in two cases: this tab aborted it, or another tab stole the lock. If
        // the lock was stolen, queue for it again.
        if (!abort.signal.aborted) this.#acquireLeadership()
      })
  }

  #probeLeader(): void {
    if (this.#engine || !this.#createEngine || this.#leaderProbe) return
    this.#leaderProbe = setTimeout(() => {
      this.#leaderProbe = undefined
      if (!this.#engine && !isHidden()) this.#acquireLeadership(true)
    }, LEADER_TIMEOUT_MS)
    this.#post({ probe: true })
  }

  #ask(request: LeaderRequest): void {
    if (this.#engine) this.#serve(this.#engine, request)
    else this.#post(request)
  }

  #onMessage(message: TabMessage): void {
    if ('event' in message) this.onEvent(message.event)
    else if ('result' in message) this.#calls.get(message.callId)?.(message.result)
    else if ('leading' in message) {
      clearTimeout(this.#leaderProbe)
      this.#leaderProbe = undefined
    } else if (this.#engine) this.#serve(this.#engine, message)
  }

  #serve(engine: Engine, message: LeaderRequest): void {
    if ('request' in message) engine.dispatch(message.request)
    else if ('outboxChanged' in message) engine.reloadOutbox()
    else if ('call' in message) void this.#serveCall(engine, message.callId, message.call)
    else if ('watch' in message) {
      this.#watched.delete(message.tab)
      if (message.watch.length > 0) this.#watched.set(message.tab, message.watch)
      // If the tabs together watch more users than the limit allows, prefer the most recent lists.
      // An older list may belong to a closed tab, because a tab that closes does not remove its
      // list.
      engine.dispatch({
        kind: 'watch',
        users: [...new Set([...this.#watched.values()].reverse().flat())].slice(
          0,
          WATCHED_USERS_MAX,
        ),
      })
    } else {
      this.#post({ leading: true })
      for (const update of this.#latestEvents.values())
        this.#post({ event: { kind: 'live', update } })
    }
  }

  async #serveCall(engine: Engine, callId: string, call: KeyCall): Promise<void> {
    if (this.#servedCalls.has(callId)) return
    this.#servedCalls.add(callId)
    const result = await engine.callKeys(call)
    // If this leader closed before it could run the call, do not answer. The next leader will run
    // it.
    if ('problem' in result && result.problem === CLOSED)
      return void this.#servedCalls.delete(callId)
    const finish = this.#calls.get(callId)
    if (finish) {
      this.#servedCalls.delete(callId)
      return finish(result)
    }
    this.#post({ callId, result })
    // Remember the call a little longer, because a repeated request for it may still be on its way.
    setTimeout(() => this.#servedCalls.delete(callId), LEADER_TIMEOUT_MS)
  }

  #post(message: TabMessage): void {
    this.#channel?.postMessage(message)
  }
}
