// The client's mind: events in, actions out. No IO, clock or chance of its own, so that a test can play any order of events.
//
// Laws: what is recorded is recorded before anything is said; one message of a conversation is under way at a time, always with
// the id and number it was given when it was written; an answer that is missing is asked for again with the same words; nothing is
// confirmed before it came in its turn.

import type { ConversationId } from './ids'
import type { Own, Row } from './keys'
import { isAboutToken, type Change, type Message, type Outgoing, type Problem, type Sealed, type Wish } from './records'
import type { ClientWord, NodeWord, Seen } from './wire'

export type Event =
  /** A link is open, and this is who speaks on it. */
  | { kind: 'opened'; token: string; resume: string; renewAt: number }
  /** There is another access token, and this is when the next one is due. */
  | { kind: 'renewed'; renewAt: number }
  | { kind: 'heard'; word: NodeWord }
  | { kind: 'closed'; code: number }
  /** A dial came to nothing. */
  | { kind: 'missed' }
  /** What waits, as it is stored now. */
  | { kind: 'waiting'; messages: Outgoing[]; wishes: Wish[] }
  /** The files of a message are at the cluster, or could not be brought there. */
  | { kind: 'uploaded'; message: Outgoing; problem?: Problem }
  | { kind: 'read'; conversation: ConversationId; seq: number }
  | { kind: 'fetch'; conversation: ConversationId; before: number }
  | { kind: 'typing'; conversation: ConversationId; on: boolean }
  | { kind: 'watch'; users: string[] }
  /** Somebody wants this conversation encrypted now, whatever was given up. Keys are not the core's. */
  | { kind: 'encrypt'; conversation: ConversationId }
  /** The network is back, or somebody looks at the page: no reason to wait any longer. */
  | { kind: 'hurry' }
  | { kind: 'tick' }

/** News for the store; all of one turn are recorded at once. */
export type Entry =
  | { note: 'messages'; messages: Message[]; page?: { conversation: ConversationId; before: number; expired: number; last: number } }
  | { note: 'changes'; changes: Change[] }
  | { note: 'tried'; id: string }
  | { note: 'stored'; id: string; seq: number; at: number; order: number }
  | { note: 'failed'; id: string; problem: Problem }
  | { note: 'renumber'; conversation: ConversationId; next: number }
  | { note: 'uncounted'; id: string }
  /** As it is sent from now on, and why it is not sent so any more. */
  | { note: 'sealed'; id: string; sealed: Sealed }
  | { note: 'unsealed'; id: string; conversation: ConversationId; problem: Problem }
  | { note: 'keys'; rows: (Row | Own)[] }
  /** Nobody else there could read what is encrypted, or this user may not begin it. */
  | { note: 'alone'; conversation: ConversationId }
  | { note: 'wished'; id: string }
  | { note: 'status'; conversation: ConversationId; delivered: number; read: number }
  | { note: 'read'; conversation: ConversationId; seq: number }
  | { note: 'left'; conversation: ConversationId }
  | { note: 'resume'; token: string }

export type Action =
  | { do: 'record'; entry: Entry }
  | { do: 'say'; word: ClientWord }
  /** The first of these that answers: nodes by `host:port`, and the page's own address as the empty one. */
  | { do: 'dial'; places: string[] }
  | { do: 'hangUp' }
  /** The access token is no longer good. */
  | { do: 'doubt' }
  /** It will not be for long. */
  | { do: 'renew' }
  | { do: 'upload'; message: Outgoing }
  /** The cluster's list of conversations has something that is not known here. */
  | { do: 'list' }
  | { do: 'tell'; news: News }

/** What is true for the moment and never stored. */
export type News =
  | { news: 'link'; state: 'on' | 'off'; retryAt: number; transport?: string; origin?: string }
  /** How much of a message's files has gone, 0 to 1. */
  | { news: 'progress'; id: string; part: number }
  /** A wish to change a message was refused for good. */
  | { news: 'refused'; problem: Problem }
  | { news: 'typing'; conversation: ConversationId; user: string; on: boolean }
  | { news: 'presence'; seen: Seen[] }

/** Nodes answer or refuse within five seconds; whoever takes longer than this is not waited for. */
const ANSWER_MS = 15_000
/** A greeting and a ping are answered at once. */
const PROMPT_MS = 2_500
/** So many times longer at most is a node waited for when links fell silent before: the way there may just be slow. */
const PATIENCE_MAX = 4
/** So long may a link be silent before it is asked for a sign of life: while an answer is due, and while nothing is. */
const SILENCE_DUE_MS = 1_500
const SILENCE_MS = 8_000
/** For so long at most it is believed that a link waits for its turn. A node says it again every two seconds. */
const HELD_MS_MAX = 5_000
const PAUSE_MS = 250
const PAUSE_MS_MAX = 30_000
/** A page that did not bring what was missing is not asked for again and again. */
const PAGE_MS = 10_000
/** Refused by the node until its own hint says otherwise. */
const REFUSED_MS = 1_000
/** Somebody may be adding this user just now, perhaps again: so long it is not believed that they are no member. */
const ADDED_MS = 3_000
/** Tokens are not asked for more often. */
const RENEW_MS = 5_000
/** Other nodes that are tried at a time. */
const OTHERS_MAX = 3

/** 4401: the token is not good; everything else is answered by dialling again. */
const UNAUTHENTICATED = 4401
/** Refused for its keys alone: with others it is the same message. */
const KEYS = new Set(['stale_epoch', 'stale_members', 'rekey_due', 'encrypted_only'])

type Asked = { at: number } & (
  | { of: 'message'; id: string; conversation: ConversationId; counted: boolean }
  | { of: 'wish'; id: string }
  | { of: 'page'; conversation: ConversationId; before: number }
  | { of: 'ping' }
  | { of: 'other' }
)

export class Core {
  #link: 'off' | 'greeting' | 'on' = 'off'
  #dialling = false
  #attempts = 0
  #retryAt = 0
  /** When the node last spoke, or will read this link again. */
  #heardAt = 0
  /** How many times longer than usual an answer is waited for. */
  #patience = 1
  #tag = 0
  #asked = new Map<number, Asked>()
  #messages: Outgoing[] = []
  #wishes: Wish[] = []
  /** The store knows better: nothing is sent until it was read again. */
  #stale = true
  #pauses = new Map<string, { until: number; times: number }>()
  /** Messages of somebody who is said to be no member, since when. */
  readonly #doubted = new Map<string, number>()
  #uploading = new Set<string>()
  /** How far this user has read, and how much of that this link was told. */
  #reads = new Map<ConversationId, number>()
  #told = new Map<ConversationId, number>()
  /** The last message that came in its turn on this link. */
  #came = new Map<ConversationId, number>()
  /** Everything that was there when the link began has come. */
  #caughtUp = false
  #renewAt = Infinity
  /** Where other nodes are. */
  #others: string[] = []
  /** The node that has the link, and the one that wanted to be left; 0: none. */
  #node = 0
  #left = 0
  readonly #fetched = new Map<string, number>()
  #watched: string[] = []
  #actions: Action[] = []

  /** `chance` draws from 0 up to 1. */
  constructor(private readonly chance: () => number) {}

  /** When to come with a tick at the latest. */
  get wakeAt(): number {
    const times = [...this.#pauses.values()].map((pause) => pause.until)
    if (this.#link === 'off' && !this.#dialling) times.push(this.#retryAt)
    if (this.#link === 'on') times.push(this.#renewAt)
    if (this.#link === 'greeting') times.push(this.#heardAt + PROMPT_MS * this.#patience)
    if (this.#link !== 'off') {
      let pingAt = this.#heardAt + (this.#asked.size > 0 ? SILENCE_DUE_MS : SILENCE_MS)
      for (const asked of this.#asked.values()) {
        times.push(asked.at + ANSWER_MS * this.#patience)
        if (asked.of !== 'ping') continue
        times.push(Math.max(asked.at, this.#heardAt) + PROMPT_MS * this.#patience)
        pingAt = Math.max(pingAt, asked.at + PROMPT_MS)
      }
      if (this.#link === 'on') times.push(pingAt)
    }
    return Math.min(Infinity, ...times)
  }

  take(event: Event, now: number): Action[] {
    this.#actions = []
    switch (event.kind) {
      case 'opened': this.#opened(event, now); break
      case 'heard': this.#heard(event.word, now); break
      case 'closed': this.#closed(event.code, now); break
      case 'missed':
        // Where an older link still serves, its end is time enough for another try.
        if (this.#link === 'off') this.#closed(0, now)
        this.#dialling = false
        break
      case 'waiting':
        this.#messages = event.messages
        this.#wishes = event.wishes
        this.#stale = false
        break
      case 'uploaded': this.#uploaded(event.message, event.problem, now); break
      case 'read': this.#read(event.conversation, event.seq, now); break
      case 'fetch': this.#fetch(event.conversation, event.before, now); break
      case 'typing': if (this.#link === 'on') this.#say({ say: 'typing', conversation: event.conversation, on: event.on }); break
      case 'watch': this.#watch(event.users, now); break
      case 'hurry':
        this.#retryAt = now
        this.#attempts = 0
        this.#pauses.clear()
        if (this.#link !== 'on') break
        this.#actions.push({ do: 'list' }) // What was read, or left, at another device.
        if (now - this.#heardAt > SILENCE_DUE_MS) this.#ping(now)
        break
      case 'renewed': this.#renewAt = Math.max(event.renewAt, now + RENEW_MS); break
      case 'encrypt': case 'tick': break
    }
    this.#watchLink(now)
    this.#watchToken(now)
    this.#pump(now)
    return this.#actions
  }

  #opened({ token, resume, renewAt }: Extract<Event, { kind: 'opened' }>, now: number): void {
    this.#link = 'greeting'
    this.#node = 0
    this.#renewAt = renewAt
    this.#dialling = false
    this.#heardAt = now
    this.#asked.clear()
    this.#ask({ of: 'other', at: now }, () => ({ say: 'hello', token, resume }))
  }

  #closed(code: number, now: number): void {
    const wasOn = this.#link === 'on'
    this.#link = 'off'
    this.#dialling = false
    this.#asked.clear()
    if (wasOn) this.#attempts = 0
    const pause = Math.min(PAUSE_MS_MAX, PAUSE_MS * 2 ** this.#attempts)
    // A whole cluster's clients must not come back at one moment; the first attempt is nearly at once.
    this.#retryAt = now + this.chance() * pause + (this.#attempts === 0 ? 0 : pause / 2)
    this.#attempts += 1
    if (code === UNAUTHENTICATED) this.#actions.push({ do: 'doubt' })
    this.#tell({ news: 'link', state: 'off', retryAt: this.#retryAt })
  }

  #watchLink(now: number): void {
    if (this.#link === 'off') {
      if (!this.#dialling && now >= this.#retryAt) this.#dial()
      return
    }
    const silent = now - this.#heardAt
    const asked = [...this.#asked.values()]
    const prompt = PROMPT_MS * this.#patience
    const unheard = silent >= prompt && (this.#link === 'greeting' || asked.some((one) => one.of === 'ping' && now - one.at >= prompt))
    if (unheard || asked.some((one) => now - one.at >= ANSWER_MS * this.#patience)) {
      this.#patience = Math.min(PATIENCE_MAX, this.#patience * 2)
      this.#actions.push({ do: 'hangUp' })
      this.#closed(0, now)
    } else if (this.#link === 'on' && silent >= (asked.length > 0 ? SILENCE_DUE_MS : SILENCE_MS)) {
      this.#ping(now)
    }
  }

  /** A device that gets no new tokens counts as away, however long its link lives. */
  #watchToken(now: number): void {
    if (this.#link !== 'on' || now < this.#renewAt) return
    this.#renewAt = now + RENEW_MS
    this.#actions.push({ do: 'renew' })
  }

  /**
   * A node answers it beside whatever else it has to do, so its silence means that nobody is there, or that the answer is behind a long frame on a
   * slow way. Then the node has to hear something meanwhile, or takes this page for dead.
   */
  #ping(now: number): void {
    if ([...this.#asked.values()].some((asked) => asked.of === 'ping' && now - asked.at < PROMPT_MS)) return
    this.#ask({ of: 'ping', at: now }, (tag) => ({ say: 'ping', tag }))
  }

  /** The page's own address comes first: it may lead to any node that is there. */
  #dial(places = ['', ...this.#others]): void {
    if (this.#dialling || places.length === 0) return
    this.#dialling = true
    this.#actions.push({ do: 'dial', places })
  }

  #heard(word: NodeWord, now: number): void {
    this.#heardAt = Math.max(this.#heardAt, now)
    const asked = 'tag' in word ? this.#asked.get(word.tag) : undefined
    if ('tag' in word) this.#asked.delete(word.tag)
    switch (word.say) {
      case 'welcome': this.#welcomed(word, now); break
      case 'sent': if (asked?.of === 'message') this.#answered(asked, word, now); break
      case 'changed': if (asked?.of === 'wish') this.#wished(asked.id, word.problem, now); break
      case 'page':
        if (asked?.of === 'page' && !word.problem) {
          const page = { conversation: asked.conversation, before: asked.before, expired: word.expired, last: word.last }
          this.#record({ note: 'messages', messages: word.messages, page })
        }
        break
      case 'deliver': this.#delivered(word.messages, now); break
      case 'changes': this.#changed(word.changes, now); break
      case 'status': this.#record({ note: 'status', ...pick(word) }); break
      case 'confirmed': if (word.read > 0) this.#record({ note: 'read', conversation: word.conversation, seq: word.read }); break
      case 'typing': this.#tell({ news: 'typing', conversation: word.conversation, user: word.user, on: word.on }); break
      case 'presence': this.#tell({ news: 'presence', seen: word.seen }); break
      case 'left': this.#record({ note: 'left', conversation: word.conversation }); break
      case 'resume': if (word.token) this.#record({ note: 'resume', token: word.token }); break
      case 'goAway': this.#sentAway(word); break
      case 'nodes': this.#others = word.nodes.slice(0, OTHERS_MAX); break
      case 'problem':
        // The link is about to end, and whatever lies between may not pass on the number that says why.
        if (isAboutToken(word.problem)) this.#actions.push({ do: 'doubt' })
        break
      case 'caughtUp':
        this.#caughtUp = true
        for (const conversation of this.#reads.keys()) this.#tellRead(conversation, now)
        break
      case 'pong': if (asked && now - asked.at < PROMPT_MS) this.#patience = 1; break
      case 'held': this.#held(now + Math.min(word.for, HELD_MS_MAX)); break
      case 'other': break
    }
  }

  /** Until then the node owes no answer, and another link would wait as well. */
  #held(until: number): void {
    this.#heardAt = until
    for (const asked of this.#asked.values()) asked.at = until
  }

  /** The old link serves until the new one is there. */
  #sentAway({ resume, nodes }: Extract<NodeWord, { say: 'goAway' }>): void {
    if (resume) this.#record({ note: 'resume', token: resume })
    if (nodes.length > 0) this.#others = nodes.slice(0, OTHERS_MAX)
    const isBack = this.#left > 0 && this.#node === this.#left // Then the page's own address leads here.
    this.#left = this.#node
    this.#dial(isBack ? this.#others : undefined)
  }

  #welcomed({ resume, node, nodes }: Extract<NodeWord, { say: 'welcome' }>, now: number): void {
    this.#link = 'on'
    this.#node = node
    if (nodes.length > 0) this.#others = nodes.slice(0, OTHERS_MAX)
    if (node !== this.#left) this.#left = 0
    else this.#dial(this.#others) // The page's own address leads to the one that wants to be left.
    this.#attempts = 0
    this.#asked.clear()
    this.#pauses.clear()
    this.#fetched.clear()
    // What this link told before says nothing: it may not have been recorded, and then comes again.
    this.#told.clear()
    this.#came.clear()
    this.#caughtUp = false
    if (resume) this.#record({ note: 'resume', token: resume })
    this.#actions.push({ do: 'list' })
    this.#tell({ news: 'link', state: 'on', retryAt: 0 })
    if (this.#watched.length > 0) this.#ask({ of: 'other', at: now }, (tag) => ({ say: 'watch', tag, users: this.#watched }))
  }

  /** A frame is recorded first and confirmed after, by its last message of each conversation. */
  #delivered(messages: Message[], now: number): void {
    this.#record({ note: 'messages', messages })
    const last = new Map(messages.map((message) => [message.conversation, message.seq]))
    for (const [conversation, seq] of last) {
      this.#came.set(conversation, seq)
      this.#tellRead(conversation, now)
      if ((this.#told.get(conversation) ?? 0) < seq) this.#confirm(conversation, seq, false, now)
    }
  }

  #changed(changes: Change[], now: number): void {
    this.#record({ note: 'changes', changes })
    const last = new Map(changes.map((change) => [change.conversation, change.number]))
    for (const [conversation, change] of last) {
      this.#ask({ of: 'other', at: now }, (tag) => ({ say: 'confirmChanges', tag, conversation, change }))
    }
    if (changes.some(({ what }) => ['added', 'removed', 'renamed', 'role'].includes(what.kind))) this.#actions.push({ do: 'list' })
  }

  #read(conversation: ConversationId, seq: number, now: number): void {
    if (seq <= (this.#reads.get(conversation) ?? 0)) return
    this.#reads.set(conversation, seq)
    this.#record({ note: 'read', conversation, seq })
    this.#tellRead(conversation, now)
  }

  /**
   * Pages of history show what has yet to come in its turn. A node does not send what was confirmed, and what is encrypted would stay closed for
   * ever: so that much waits. Where nothing has come although everything has, the node has nothing for this device.
   */
  #tellRead(conversation: ConversationId, now: number): void {
    const came = this.#came.get(conversation) ?? (this.#caughtUp ? Infinity : 0)
    const seq = Math.min(this.#reads.get(conversation) ?? 0, came)
    if (this.#link !== 'on' || seq <= (this.#told.get(conversation) ?? 0)) return
    this.#told.set(conversation, seq)
    this.#confirm(conversation, seq, true, now)
  }

  #confirm(conversation: ConversationId, seq: number, read: boolean, now: number): void {
    this.#ask({ of: 'other', at: now }, (tag) => ({ say: 'confirm', tag, conversation, seq, read }))
  }

  #fetch(conversation: ConversationId, before: number, now: number): void {
    const page = `${conversation} ${before}`
    if (this.#link !== 'on' || now - (this.#fetched.get(page) ?? -Infinity) < PAGE_MS) return
    this.#fetched.set(page, now)
    this.#ask({ of: 'page', conversation, before, at: now }, (tag) => ({ say: 'history', tag, conversation, before }))
  }

  #watch(users: string[], now: number): void {
    const wanted = [...users].sort()
    if (wanted.join('\n') === this.#watched.join('\n')) return
    this.#watched = wanted
    if (this.#link === 'on') this.#ask({ of: 'other', at: now }, (tag) => ({ say: 'watch', tag, users: wanted }))
  }

  /** Sends what waits: of each conversation the first, the next one when that is answered. */
  #pump(now: number): void {
    for (const [key, pause] of this.#pauses) if (pause.until <= now) this.#pauses.set(key, { ...pause, until: Infinity })
    if (this.#link !== 'on' || this.#stale) return
    const busy = new Set<string>()
    for (const asked of this.#asked.values()) {
      if (asked.of === 'message') busy.add(asked.conversation)
      if (asked.of === 'wish') busy.add(asked.id)
    }
    for (const message of this.#messages) {
      if (message.failed || busy.has(message.conversation)) continue
      busy.add(message.conversation)
      if (!this.#paused(message.conversation)) this.#send(message, now)
    }
    for (const wish of this.#wishes) {
      if (busy.has(wish.id) || this.#paused(wish.id)) continue
      this.#ask({ of: 'wish', id: wish.id, at: now }, (tag) => ({ say: 'change', tag, wish }))
    }
  }

  #send(message: Outgoing, now: number): void {
    if (message.files.some((file) => !file.uri)) {
      if (!this.#uploading.has(message.id)) this.#actions.push({ do: 'upload', message })
      this.#uploading.add(message.id)
      return
    }
    if (!message.tried) this.#record({ note: 'tried', id: message.id })
    message.tried = true
    const { id, conversation, order } = message
    this.#ask({ of: 'message', id, conversation, counted: order > 0, at: now }, (tag) => ({ say: 'send', tag, message }))
  }

  #uploaded(message: Outgoing, problem: Problem | undefined, now: number): void {
    this.#uploading.delete(message.id)
    const isWanted = this.#messages.some((one) => one.id === message.id) // It may have been taken back meanwhile.
    if (problem?.retryable) this.#pause(message.conversation, problem.retryAfter, now)
    else if (problem && isWanted) this.#refused(message.id, message.conversation, message.order, problem)
    this.#stale = true
  }

  #answered(asked: Extract<Asked, { of: 'message' }>, word: Extract<NodeWord, { say: 'sent' }>, now: number): void {
    const { id, conversation, counted } = asked
    const { stored, problem } = word
    const message = this.#messages.find((one) => one.id === id)
    const doubted = this.#doubted.get(id) ?? now
    this.#doubted.delete(id)
    if (stored) {
      this.#pauses.delete(conversation)
      // What this device said is not sent back to it on the same link.
      if (this.#came.get(conversation) === stored.seq - 1) this.#came.set(conversation, stored.seq)
      this.#record({ note: 'stored', id, ...stored })
    } else if (!problem || problem.retryable || problem.unknown) {
      this.#pause(conversation, problem?.retryAfter ?? 0, now)
      return
    } else if (problem.code === 'not_a_member' && now - doubted < ADDED_MS) {
      this.#doubted.set(id, doubted)
      this.#pause(conversation, 0, now)
      return
    } else if (KEYS.has(problem.code)) {
      this.#record({ note: 'unsealed', id, conversation, problem })
      this.#pause(conversation, problem.retryAfter, now) // What changed the keys may be on its way.
    } else if (problem.code === 'out_of_order') {
      this.#record({ note: 'renumber', conversation, next: problem.expected })
    } else if (problem.code === 'conflict' && counted) {
      // The number is another message's: the id alone decides, and the answer says where the count stands.
      this.#record({ note: 'uncounted', id })
    } else {
      this.#refused(id, conversation, message?.order ?? 0, problem)
    }
    this.#stale = true
  }

  /** Certainly not stored: its number is free for the next one. */
  #refused(id: string, conversation: ConversationId, order: number, problem: Problem): void {
    this.#record({ note: 'failed', id, problem })
    if (problem.code === 'not_a_member') this.#actions.push({ do: 'list' })
    if (order > 0) this.#record({ note: 'renumber', conversation, next: order })
  }

  #wished(id: string, problem: Problem | undefined, now: number): void {
    if (problem && (problem.retryable || problem.unknown)) return this.#pause(id, problem.retryAfter, now)
    this.#record({ note: 'wished', id })
    if (problem) this.#tell({ news: 'refused', problem })
    this.#stale = true
  }

  #paused(key: string): boolean {
    const pause = this.#pauses.get(key)
    return pause !== undefined && pause.until !== Infinity
  }

  /** Longer each time, and never all at one moment. */
  #pause(key: string, asked: number, now: number): void {
    const times = (this.#pauses.get(key)?.times ?? 0) + 1
    const pause = Math.min(PAUSE_MS_MAX, REFUSED_MS * 2 ** (times - 1))
    this.#pauses.set(key, { times, until: now + Math.max(asked, pause / 2) + (this.chance() * pause) / 2 })
  }

  #ask(asked: Asked, word: (tag: number) => ClientWord): void {
    const tag = ++this.#tag
    this.#asked.set(tag, asked)
    this.#say(word(tag))
  }

  #say(word: ClientWord): void { this.#actions.push({ do: 'say', word }) }
  #record(entry: Entry): void { this.#actions.push({ do: 'record', entry }) }
  #tell(news: News): void { this.#actions.push({ do: 'tell', news }) }
}

function pick({ conversation, delivered, read }: { conversation: ConversationId; delivered: number; read: number }) {
  return { conversation, delivered, read }
}
