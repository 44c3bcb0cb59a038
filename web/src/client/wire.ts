// Bytes of `synod/1` to plain words and back. Numbers are sequences and milliseconds, far below 2^53; ids are text.

import { create, fromBinary, toBinary, type MessageInitShape } from '@bufbuild/protobuf'
import * as pb from './generated/frames_pb'
import { fromHex, toHex, type ConversationId } from './ids'
import type { Change, Message, Outgoing, Problem, Sealed, Wish } from './records'

/** What a client says. */
export type ClientWord =
  | { say: 'hello'; token: string; resume: string }
  | { say: 'send'; tag: number; message: Outgoing }
  | { say: 'change'; tag: number; wish: Wish }
  | { say: 'confirm'; tag: number; conversation: ConversationId; seq: number; read: boolean }
  | { say: 'confirmChanges'; tag: number; conversation: ConversationId; change: number }
  | { say: 'history'; tag: number; conversation: ConversationId; before: number }
  | { say: 'typing'; conversation: ConversationId; on: boolean }
  | { say: 'watch'; tag: number; users: string[] }
  | { say: 'ping'; tag: number }

export interface Seen { user: string; online: boolean; lastSeen: number; allowed: boolean }

/** What a node says. */
export type NodeWord =
  /** `nodes`: where the others are, `host:port`. */
  | { say: 'welcome'; user: string; device: string; node: number; resume: string; nodes: string[] }
  | { say: 'sent'; tag: number; stored?: { seq: number; at: number; order: number }; problem?: Problem }
  | { say: 'deliver'; messages: Message[] }
  /** Everything that was there when the link began has come. */
  | { say: 'caughtUp' }
  | { say: 'status'; conversation: ConversationId; delivered: number; read: number }
  | { say: 'confirmed'; tag: number; conversation: ConversationId; read: number; problem?: Problem }
  | { say: 'page'; tag: number; messages: Message[]; expired: number; last: number; problem?: Problem }
  | { say: 'changed'; tag: number; problem?: Problem }
  | { say: 'changes'; changes: Change[] }
  | { say: 'typing'; conversation: ConversationId; user: string; on: boolean }
  | { say: 'presence'; seen: Seen[] }
  /** This user is no member there any more. */
  | { say: 'left'; conversation: ConversationId }
  | { say: 'resume'; token: string }
  | { say: 'goAway'; resume: string; nodes: string[] }
  /** Some of the others came or went, or are in another place. */
  | { say: 'nodes'; nodes: string[] }
  | { say: 'pong'; tag: number }
  /** The link waits for its user's turn, and is not read for so many milliseconds. */
  | { say: 'held'; for: number }
  | { say: 'problem'; problem: Problem }
  /** Something that needs no answer, or a kind of a newer node. */
  | { say: 'other' }

/** Messages of one page of history. */
export const PAGE = 50

type Frame = MessageInitShape<typeof pb.ClientFrameSchema>['frame']

export function encode(word: ClientWord): Uint8Array<ArrayBuffer> {
  const bytes = toBinary(pb.ClientFrameSchema, create(pb.ClientFrameSchema, { frame: frameOf(word) }))
  return bytes as Uint8Array<ArrayBuffer>
}

function frameOf(word: ClientWord): Frame {
  const tag = 'tag' in word ? BigInt(word.tag) : 0n
  switch (word.say) {
    case 'hello': return { case: 'hello', value: { token: word.token, version: 1, resume: word.resume, nodes: true } }
    case 'send': return { case: 'send', value: sendOf(tag, word.message) }
    case 'change': return { case: 'changeMessage', value: changeOf(tag, word.wish) }
    case 'confirm':
      return { case: 'confirm', value: { tag, conversation: fromHex(word.conversation), seq: BigInt(word.seq), read: word.read } }
    case 'confirmChanges':
      return { case: 'confirmChanges', value: { tag, conversation: fromHex(word.conversation), change: BigInt(word.change) } }
    case 'history': {
      const of = { case: 'conversation' as const, value: fromHex(word.conversation) }
      return { case: 'readHistory', value: { tag, of, before: BigInt(word.before), limit: PAGE } }
    }
    case 'typing': return { case: 'typing', value: { conversation: fromHex(word.conversation), on: word.on } }
    case 'watch': return { case: 'watchPresence', value: { tag, users: word.users } }
    case 'ping': return { case: 'ping', value: { tag } }
  }
}

function sendOf(tag: bigint, message: Outgoing): MessageInitShape<typeof pb.SendSchema> {
  const { kind, name } = message.peer
  return {
    tag, order: BigInt(message.order), messageId: message.id,
    to: kind === 'direct' ? { case: 'receiver', value: name } : { case: 'group', value: name },
    body: message.sealed ? sealedBody(message, message.sealed) : bodyOf(message),
  }
}

function bodyOf(message: Outgoing): MessageInitShape<typeof pb.MessageBodySchema> {
  const uris = message.files.flatMap((file) => file.uri ?? [])
  return {
    text: message.text, clientTimestamp: new Date(message.at).toISOString(),
    attachment: uris.length > 0, attachmentUris: uris, replyTo: BigInt(message.replyTo),
  }
}

/** Beside a secret stand only the files it names, so that the members may fetch them: what they are called is inside. */
function sealedBody({ files, at }: Outgoing, { epoch, message, handshake }: Sealed): MessageInitShape<typeof pb.MessageBodySchema> {
  if (handshake) {
    const value = { ...handshake, change: BigInt(handshake.change) }
    return { sealed: { epoch: BigInt(epoch), what: { case: 'handshake', value } } }
  }
  const uris = files.flatMap((file) => file.uri?.split('#')[0] ?? [])
  return {
    clientTimestamp: new Date(at).toISOString(), attachment: uris.length > 0, attachmentUris: uris,
    sealed: { epoch: BigInt(epoch), what: { case: 'message', value: message ?? new Uint8Array() } },
  }
}

/** What is inside a sealed message. */
export function encodeBody(message: Outgoing): Uint8Array {
  return toBinary(pb.MessageBodySchema, create(pb.MessageBodySchema, bodyOf(message)))
}

export function decodeBody(bytes: Uint8Array): { text: string; uris: string[]; replyTo: number } {
  const { text, attachmentUris, replyTo } = fromBinary(pb.MessageBodySchema, bytes)
  return { text, uris: attachmentUris, replyTo: Number(replyTo) }
}

function changeOf(tag: bigint, wish: Wish): MessageInitShape<typeof pb.ChangeMessageSchema> {
  const { kind, text } = wish
  return {
    tag, conversation: fromHex(wish.conversation), seq: BigInt(wish.seq), changeId: wish.id,
    wish: kind === 'delete' ? { case: 'delete', value: {} } : { case: kind, value: text },
  }
}

export function decode(bytes: Uint8Array): NodeWord {
  const { frame } = fromBinary(pb.ServerFrameSchema, bytes)
  switch (frame.case) {
    case 'welcome': {
      const { user, device, node, resume, nodes } = frame.value
      return { say: 'welcome', user, device: deviceOf(device), node: Number(node), resume, nodes }
    }
    case 'sent': return sent(frame.value)
    case 'deliver': return { say: 'deliver', messages: frame.value.messages.map(message) }
    case 'caughtUp': return { say: 'caughtUp' }
    case 'status': {
      const { conversation, delivered, read } = frame.value
      return { say: 'status', conversation: toHex(conversation), delivered: Number(delivered), read: Number(read) }
    }
    case 'confirmed': {
      const { tag, conversation, read, problem } = frame.value
      return { say: 'confirmed', tag: Number(tag), conversation: toHex(conversation), read: Number(read), ...failed(problem) }
    }
    case 'historyPage': {
      const { tag, messages, expired, lastSeq, problem } = frame.value
      const page = { messages: messages.map(message), expired: Number(expired), last: Number(lastSeq) }
      return { say: 'page', tag: Number(tag), ...page, ...failed(problem) }
    }
    case 'changed': return { say: 'changed', tag: Number(frame.value.tag), ...failed(frame.value.problem) }
    case 'changes': return { say: 'changes', changes: frame.value.changes.map(change) }
    case 'typing': return { say: 'typing', conversation: toHex(frame.value.conversation), user: frame.value.user, on: frame.value.on }
    case 'presence': return { say: 'presence', seen: frame.value.seen.map(seen) }
    case 'left': return { say: 'left', conversation: toHex(frame.value.conversation) }
    case 'resume': return { say: 'resume', token: frame.value.token }
    case 'goAway': return { say: 'goAway', resume: frame.value.resume, nodes: frame.value.addresses }
    case 'nodes': return { say: 'nodes', nodes: frame.value.addresses }
    case 'pong': return { say: 'pong', tag: Number(frame.value.tag) }
    case 'held': return { say: 'held', for: Number(frame.value.forMs) }
    case 'problem': return { say: 'problem', problem: problem(frame.value) }
    default: return { say: 'other' }
  }
}

function sent({ tag, result }: pb.Sent): NodeWord {
  if (result.case === 'stored') {
    const { seq, atMs, order } = result.value
    return { say: 'sent', tag: Number(tag), stored: { seq: Number(seq), at: Number(atMs), order: Number(order) } }
  }
  return { say: 'sent', tag: Number(tag), ...failed(result.value) }
}

function failed(found: pb.Problem | undefined): { problem?: Problem } {
  return found ? { problem: problem(found) } : {}
}

function problem({ code, detail, retryable, retryAfterMs, unknown, expected }: pb.Problem): Problem {
  return { code, detail, retryable, retryAfter: Number(retryAfterMs), unknown, expected: Number(expected) }
}

function seen({ user, online, lastSeenMs, problem }: pb.Seen): Seen {
  return { user, online, lastSeen: Number(lastSeenMs), allowed: problem === '' }
}

function message(from: pb.Message): Message {
  const { body, state } = from
  return {
    conversation: toHex(from.conversation), seq: Number(from.seq), sender: from.sender,
    peer: from.group ? { kind: 'group', name: from.group } : { kind: 'direct', name: from.receiver },
    messageId: from.messageId, at: Number(from.atMs), text: body?.text ?? '', uris: body?.attachmentUris ?? [],
    replyTo: Number(body?.replyTo ?? 0), edits: state?.edits ?? 0, deleted: state?.deleted ?? false,
    reactions: (state?.reactions ?? []).map(({ user, text }) => ({ user, text })),
    chain: toHex(from.chain), device: deviceOf(from.device), ...(body?.sealed ? { sealed: sealed(body.sealed) } : {}),
  }
}

function deviceOf(device: bigint): string { return device.toString(16).padStart(16, '0') }

function sealed({ epoch, what }: pb.Sealed): Sealed {
  if (what.case !== 'handshake') return { epoch: Number(epoch), message: what.value ?? new Uint8Array() }
  const { commit, welcome, groupInfo, change } = what.value
  return { epoch: Number(epoch), handshake: { commit, welcome, groupInfo, change: Number(change) } }
}

function change(from: pb.Change): Change {
  return {
    conversation: toHex(from.conversation), number: Number(from.number), after: Number(from.after),
    by: from.by, at: Number(from.atMs), what: whatOf(from.what?.what),
  }
}

function whatOf(what: pb.What['what'] | undefined): Change['what'] {
  switch (what?.case) {
    case 'edited': {
      const { seq, text } = what.value
      return { kind: 'edited', seq: Number(seq), ...(text === undefined ? {} : { text }) }
    }
    case 'deleted': return { kind: 'deleted', seq: Number(what.value) }
    case 'reacted': return { kind: 'reacted', seq: Number(what.value.seq), text: what.value.reaction }
    case 'renamed': return { kind: 'renamed', name: what.value }
    case 'roleSet': return { kind: 'role', member: what.value.member, role: what.value.role }
    case 'added': return { kind: 'added', members: what.value.members }
    case 'removed': return { kind: 'removed', member: what.value.member }
    case 'retentionSet': return { kind: 'retention', seconds: Number(what.value.seconds) }
    default: return { kind: 'unknown' }
  }
}
