// Builds the list of items shown in a conversation, as a pure function of the stored data.

import {
  deliveryState,
  isByBackend,
  type Change,
  type Message,
  type NewDevice,
  type PartialMessage,
  type PendingMessage,
  type TimelineSnapshot,
} from '@synod/sdk'
import { formatDuration, formatList } from '../format'
import { t } from '../i18n'

/** The delivery state of a message that this user sent. */
export type DeliveryState =
  'queued' | 'paused' | 'sending' | 'sent' | 'delivered' | 'read' | 'failed'

export type TimelineItem =
  | { kind: 'day'; key: string; at: number }
  | { kind: 'unread'; key: string }
  | { kind: 'note'; key: string; text: string; seq?: number; message?: Message }
  | {
      kind: 'message'
      key: string
      message: Message
      own: boolean
      state: DeliveryState | undefined
      follows: boolean
      repliedTo: Message | undefined
      /**
       * Whether to show, after this message, the offer to restore messages from the key backup.
       *
       * It is set on the last of a series of undecrypted messages that a backup may restore. The
       * offer goes at the end of the series, because the end is in view when a conversation opens
       * at its newest message.
       */
      offersRecovery: boolean
    }
  | { kind: 'partial'; key: string; message: PartialMessage; own: boolean; follows: boolean }
  | {
      kind: 'waiting'
      key: string
      message: PendingMessage
      state: DeliveryState
      follows: boolean
      repliedTo: Message | undefined
    }

/** Consecutive messages of one sender within this time are grouped. */
const GROUPING_WINDOW_MS = 5 * 60_000
/**
 * The most new members that a note lists by name. Any others are only counted, because their names
 * would have to be fetched.
 */
const LABELLED_MEMBERS_MAX = 20

export interface TimelineInput extends Pick<
  TimelineSnapshot,
  'conversation' | 'messages' | 'changes' | 'partials' | 'pending' | 'hasNewer'
> {
  me: string
  /** Whether the client is connected, which means that queued messages are being sent. */
  online: boolean
  /**
   * The `seq` of the first message below the "new messages" divider, or 0 if there is no divider.
   */
  dividerSeq: number
  /** Names a user in a note. Defaults to the id. */
  labelOf?: (user: string) => string
  /**
   * Returns true for a change to the group that should get no note. Notes about encryption are
   * always shown.
   */
  hidesChange?: (change: Change) => boolean
}

/**
 * The most changes that are shown among the loaded messages. A limit is needed because any user can
 * rename a group any number of times.
 */
const NOTES_MAX = 200

export function timeline(input: TimelineInput): TimelineItem[] {
  const { me, conversation, messages, dividerSeq, labelOf = (user) => user } = input
  const bySeq = new Map(messages.map((message) => [message.seq, message]))
  const firstSeq = messages[0]?.seq ?? 0
  const lastSeq = input.hasNewer ? (messages.at(-1)?.seq ?? 0) : Infinity
  const changes = input.changes
    .filter(({ after }) => after >= firstSeq - 1 && after < lastSeq)
    .filter((change) => !input.hidesChange?.(change))
    .slice(-NOTES_MAX)
  const notes = changes.map((change) => ({
    after: change.after,
    key: `note ${change.number}`,
    text: describeChange(change, conversation, me, labelOf),
  }))
  const items: TimelineItem[] = []
  const keys = new Set<string>()
  let before: Message | undefined
  /** The changes before the message with this `seq` have already been added to the items. */
  let notedSeq: number | undefined
  let lastItem: Extract<TimelineItem, { kind: 'message' }> | undefined
  for (const message of messages) {
    if (message.deleted && wasSetToDisappear(message, input)) continue
    if (message.encryption === 'beginning') {
      const text = t('timeline.encrypted', {
        own: message.sender === me,
        actor: labelOf(message.sender),
      })
      items.push({ kind: 'note', key: `at ${message.seq}`, text })
      // If the history was rewritten, encryption begins a second time, possibly with different
      // devices. Announce those devices.
      if (message.newDevices)
        items.push({
          kind: 'note',
          key: `devices ${message.seq}`,
          text: describeNewDevices(message.newDevices, me, labelOf),
        })
      continue
    }
    if (message.encryption === 'invalid') {
      items.push({
        kind: 'note',
        key: `at ${message.seq}`,
        text: t('timeline.invalidHandshake', { actor: labelOf(message.sender) }),
        seq: message.seq,
      })
      continue
    }
    const since = notedSeq ?? message.seq - 1
    notedSeq = message.seq
    for (const note of notes)
      if (note.after >= since && note.after < message.seq)
        items.push({ kind: 'note', key: note.key, text: note.text })
    if (message.encryption === 'keys') {
      items.push({
        kind: 'note',
        key: `at ${message.seq}`,
        text: describeNewDevices(message.newDevices ?? [], me, labelOf),
      })
      continue
    }
    const sameDay = before !== undefined && dayOf(before.at) === dayOf(message.at)
    if (!sameDay) items.push({ kind: 'day', key: `day ${message.seq}`, at: message.at })
    const own = message.sender === me
    if (message.seq === dividerSeq) items.push({ kind: 'unread', key: 'unread' })
    if (message.system) {
      if (!message.deleted)
        items.push({
          kind: 'note',
          key: `at ${message.seq}`,
          text: message.text,
          seq: message.seq,
          message,
        })
      before = message
      continue
    }
    const follows =
      sameDay &&
      before?.sender === message.sender &&
      message.at - before.at < GROUPING_WINDOW_MS &&
      items.at(-1)?.kind === 'message'
    const state = own ? deliveryState(message.seq, conversation) : undefined
    // Keying by id keeps the same DOM element when a queued message is stored, or when a streamed
    // answer ends.
    const byId = own ? keyOf(message.messageId) : answerKey(message)
    const key = keys.has(byId) ? `at ${message.seq}` : byId
    keys.add(key)
    const offersRecovery =
      !message.deleted && (message.encryption === 'before' || message.encryption === 'gone')
    if (offersRecovery && lastItem) lastItem.offersRecovery = false
    lastItem = {
      kind: 'message',
      key,
      message,
      own,
      state,
      follows,
      repliedTo: bySeq.get(message.replyTo),
      offersRecovery,
    }
    items.push(lastItem)
    before = message
  }
  if (input.hasNewer) return items
  for (const note of notes)
    if (note.after >= (notedSeq ?? 0)) items.push({ kind: 'note', key: note.key, text: note.text })
  for (const message of input.partials) {
    const key = answerKey(message)
    const follows =
      before?.sender === message.sender &&
      Date.now() - before.at < GROUPING_WINDOW_MS &&
      items.at(-1)?.kind === 'message'
    if (!keys.has(key))
      items.push({ kind: 'partial', key, message, own: message.sender === me, follows })
  }
  const isPaused =
    conversation.pausedBy !== undefined ||
    (conversation.encryptionStalled && !conversation.encrypted)
  for (const message of input.pending) {
    const state =
      message.status !== 'queued'
        ? message.status
        : isPaused
          ? 'paused'
          : input.online
            ? 'sending'
            : 'queued'
    const above = items.at(-1)
    const follows =
      above?.kind === 'waiting' ||
      (above?.kind === 'message' && above.own && message.at - above.message.at < GROUPING_WINDOW_MS)
    items.push({
      kind: 'waiting',
      follows,
      key: keyOf(message.messageId),
      message,
      state,
      repliedTo: bySeq.get(message.replyTo),
    })
  }
  return items
}

/**
 * Whether a deleted message in a direct conversation was sent with a retention period, and so may
 * simply have expired.
 *
 * In a direct conversation, expired messages arrive as deletions. The timeline must not fill up
 * with a "deleted" placeholder for each of them.
 */
export function wasSetToDisappear(
  { seq }: Message,
  { conversation, changes }: Pick<TimelineInput, 'conversation' | 'changes'>,
): boolean {
  if (conversation.kind !== 'direct') return false
  const periods = changes.flatMap(({ after, what }) =>
    what.kind === 'retention' ? { after, seconds: what.seconds } : [],
  )
  return periods.length > 0
    ? !!periods.findLast(({ after }) => after < seq)?.seconds
    : !!conversation.retention
}

/**
 * Returns the item key for a message id. A sender can choose any id, so the prefix keeps the key
 * from colliding with other kinds of keys.
 */
function keyOf(messageId: string): string {
  return `id ${messageId}`
}

/** Returns a key that is the same for a streamed answer and for the message that it becomes. */
export function answerKey({ sender, messageId }: Pick<Message, 'sender' | 'messageId'>): string {
  return `from ${sender} ${messageId}`
}

/** Returns a sentence about the user's own new devices, and one about those of others. */
function describeNewDevices(
  devices: NewDevice[],
  me: string,
  labelOf: (user: string) => string,
): string {
  const others = devices.filter(({ user }) => user !== me).map(({ user }) => user)
  const own = devices.length - others.length
  return [
    own > 0 && t('timeline.ownNewDevices', { count: own }),
    others.length > 0 &&
      t('timeline.newDevices', {
        count: others.length,
        names: formatList([...new Set(others)].map((user) => labelOf(user))),
      }),
  ]
    .filter(Boolean)
    .join(' ')
}

function dayOf(at: number): string {
  return new Date(at).toDateString()
}

const ROLE_KEYS = [
  undefined,
  'timeline.madeMember',
  'timeline.madeAdmin',
  'timeline.madeOwner',
] as const

function describeChange(
  change: Change,
  conversation: TimelineInput['conversation'],
  me: string,
  labelOf: (user: string) => string,
): string {
  const { by, what } = change
  const name = (user: string) => (user === me ? t('timeline.you') : labelOf(user))
  const isAdministrator = isByBackend(change, conversation)
  const actor = isAdministrator
    ? { own: false, actor: t('timeline.administrator') }
    : { own: by === me, actor: labelOf(by) }
  switch (what.kind) {
    case 'renamed':
      return t('timeline.renamed', { ...actor, name: what.name })
    case 'added': {
      const named = what.members.filter((user, at) => at < LABELLED_MEMBERS_MAX || user === me)
      const count = what.members.length - named.length
      const rest = count > 0 ? [t('timeline.others', { count })] : []
      return t('timeline.added', { ...actor, members: formatList([...named.map(name), ...rest]) })
    }
    case 'removed':
      return what.member === by && !isAdministrator
        ? t('timeline.left', actor)
        : t('timeline.removed', { ...actor, member: name(what.member) })
    case 'role':
      return t(ROLE_KEYS[what.role] ?? 'timeline.madeOther', {
        ...actor,
        member: name(what.member),
      })
    case 'retention':
      if (what.seconds === 0) return t('timeline.keepsForever', actor)
      return t('timeline.keepsFor', { ...actor, duration: formatDuration(what.seconds) })
    default:
      return ''
  }
}
