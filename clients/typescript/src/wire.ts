// Codec between `synod/1` protobuf frames and plain objects. Integers are sequence numbers and
// milliseconds, far below 2^53, so they become `number`s; ids become strings.

import { create, fromBinary, toBinary, type MessageInitShape } from '@bufbuild/protobuf'
import type { Problem } from './errors.js'
import './utf8.js'
import * as pb from './generated/frames_pb.js'
import { fromHex, toHex, type ConversationId } from './ids.js'
import { sanitizeMentions } from './mentions.js'
import {
  assetId, parseCustom, toAttachments, type Attachment, type Change, type ChannelHead, type Message, type OutgoingMessage, type EncryptedPayload,
  type MessageOp, type Relation, type SeqRange,
} from './records.js'
import type { PartialMessage, Presence } from './types.js'

/** A frame from the client to a node. */
export type ClientFrame =
  | { type: 'hello'; token: string; resume: string; background?: boolean }
  | { type: 'background'; background: boolean }
  /** `predecessor`: the fingerprint of this device's last stored message there, 0 for none. */
  | { type: 'send'; tag: number; message: OutgoingMessage; predecessor: number }
  | { type: 'change'; tag: number; op: MessageOp }
  | { type: 'confirm'; tag: number; conversation: ConversationId; seq: number; read: boolean; unreadable?: SeqRange[] }
  | { type: 'confirmChanges'; tag: number; conversation: ConversationId; change: number }
  | { type: 'history'; tag: number; conversation: ConversationId; before: number }
  | { type: 'typing'; conversation: ConversationId; on: boolean }
  | { type: 'watch'; tag: number; users: string[] }
  | { type: 'ping'; tag: number }

/** A frame from a node to the client. */
export type ServerFrame =
  /** `nodes`: addresses of the other nodes, as `host:port`. */
  | { type: 'welcome'; user: string; device: string; node: number; resume: string; nodes: string[] }
  | { type: 'sent'; tag: number; stored?: { seq: number; at: number; order: number }; problem?: Problem }
  | { type: 'deliver'; messages: Message[] }
  /** The backlog from before this connection has been delivered. */
  | { type: 'caughtUp' }
  | { type: 'channelHeads'; heads: ChannelHead[] }
  | { type: 'status'; conversation: ConversationId; delivered: number; read: number; unreadable: SeqRange[] }
  | { type: 'confirmed'; tag: number; conversation: ConversationId; read: number; problem?: Problem }
  | { type: 'page'; tag: number; messages: Message[]; expired: number; last: number; problem?: Problem }
  | { type: 'changed'; tag: number; problem?: Problem }
  | { type: 'changes'; changes: Change[] }
  | { type: 'changesConfirmed'; tag: number }
  | { type: 'typing'; conversation: ConversationId; user: string; on: boolean }
  | { type: 'presence'; users: Presence[] }
  | { type: 'partial'; partial: PartialMessage }
  /** This user is no longer a member of the conversation. */
  | { type: 'left'; conversation: ConversationId }
  | { type: 'newGroup'; conversation: ConversationId }
  | { type: 'resume'; token: string }
  | { type: 'goAway'; resume: string; nodes: string[] }
  /** The addresses of the other nodes changed. */
  | { type: 'nodes'; nodes: string[] }
  | { type: 'pong'; tag: number }
  | { type: 'problem'; problem: Problem }
  /** A frame that needs no handling, or an unknown one from a newer node. */
  | { type: 'other' }

export const HISTORY_PAGE_SIZE = 50
/** The cluster's limit, which it cannot enforce inside an encrypted message. */
const ATTACHMENTS_MAX = 32

type ProtoFrame = MessageInitShape<typeof pb.ClientFrameSchema>['frame']

export function encode(frame: ClientFrame): Uint8Array<ArrayBuffer> {
  const bytes = toBinary(pb.ClientFrameSchema, create(pb.ClientFrameSchema, { frame: toProtoFrame(frame) }))
  return bytes as Uint8Array<ArrayBuffer>
}

function toProtoFrame(frame: ClientFrame): ProtoFrame {
  const tag = 'tag' in frame ? BigInt(frame.tag) : 0n
  switch (frame.type) {
    case 'hello': return { case: 'hello', value: { token: frame.token, version: 1, resume: frame.resume, nodes: true, background: frame.background ?? false } }
    case 'background': return { case: 'setBackground', value: { background: frame.background } }
    case 'send': return { case: 'send', value: toProtoSend(tag, frame.message, frame.predecessor) }
    case 'change': return { case: 'changeMessage', value: toProtoChange(tag, frame.op) }
    case 'confirm': {
      const unreadable = frame.unreadable?.map(({ first, last }) => ({ first: BigInt(first), last: BigInt(last) }))
      return { case: 'confirm', value: { tag, conversation: fromHex(frame.conversation), seq: BigInt(frame.seq), read: frame.read, unreadable } }
    }
    case 'confirmChanges':
      return { case: 'confirmChanges', value: { tag, conversation: fromHex(frame.conversation), change: BigInt(frame.change) } }
    case 'history': {
      const of = { case: 'conversation' as const, value: fromHex(frame.conversation) }
      return { case: 'readHistory', value: { tag, of, before: BigInt(frame.before), limit: HISTORY_PAGE_SIZE } }
    }
    case 'typing': return { case: 'typing', value: { conversation: fromHex(frame.conversation), on: frame.on } }
    case 'watch': return { case: 'watchPresence', value: { tag, users: frame.users } }
    case 'ping': return { case: 'ping', value: { tag } }
  }
}

function toProtoSend(tag: bigint, message: OutgoingMessage, predecessor: number): MessageInitShape<typeof pb.SendSchema> {
  const { kind, name } = message.peer
  return {
    tag, order: BigInt(message.order), predecessor: BigInt(predecessor), messageId: message.id,
    to: kind === 'direct' ? { case: 'receiver', value: name } : { case: 'group', value: name },
    body: message.sealed ? toEncryptedBody(message, message.sealed) : toProtoBody(message),
  }
}

function toProtoBody(message: OutgoingMessage): MessageInitShape<typeof pb.MessageBodySchema> {
  const uris = message.files.flatMap((file) => file.uri ?? [])
  return {
    text: message.text, custom: message.custom ? JSON.stringify(message.custom) : '', clientTimestamp: new Date(message.at).toISOString(),
    attachment: uris.length > 0, attachmentUris: uris, replyTo: BigInt(message.replyTo), thread: BigInt(message.thread ?? 0),
    attachments: toAttachments(message.files).map(({ asset, name, type, size }) => ({ asset: fromHex(asset), name, mediaType: type, size: BigInt(size) })),
    mentions: message.mentions ?? [],
    relation: message.relation && { ...message.relation, kind: RELATION_KINDS[message.relation.kind], seq: BigInt(message.relation.seq) },
  }
}

const RELATION_KINDS = { edit: pb.RelationKind.EDIT, reaction: pb.RelationKind.REACTION, unknown: pb.RelationKind.UNSPECIFIED }

function fromProtoRelation({ kind, seq, sender, messageId }: pb.Relation): Relation {
  return { kind: kind === RELATION_KINDS.edit ? 'edit' : kind === RELATION_KINDS.reaction ? 'reaction' : 'unknown', seq: Number(seq), sender, messageId }
}

/**
 * Only the asset paths are sent in plaintext, so that members may fetch them. File names stay
 * inside the ciphertext.
 */
function toEncryptedBody({ files, at, relation }: OutgoingMessage, { epoch, message, handshake }: EncryptedPayload): MessageInitShape<typeof pb.MessageBodySchema> {
  if (handshake) {
    const value = { ...handshake, change: BigInt(handshake.change) }
    return { sealed: { epoch: BigInt(epoch), content: { case: 'handshake', value } } }
  }
  const uris = files.flatMap((file) => file.uri?.split('#')[0] ?? []).filter(assetId)
  return {
    clientTimestamp: new Date(at).toISOString(), attachment: uris.length > 0, attachmentUris: uris,
    sealed: { epoch: BigInt(epoch), content: { case: 'message', value: message ?? new Uint8Array() }, silent: relation !== undefined },
  }
}

/** Encodes the plaintext of an encrypted message. */
export function encodeBody(message: OutgoingMessage): Uint8Array {
  return toBinary(pb.MessageBodySchema, create(pb.MessageBodySchema, toProtoBody(message)))
}

function fromProtoAttachments(files: pb.Attachment[] = []): Attachment[] | undefined {
  if (files.length === 0) return undefined
  return files.slice(0, ATTACHMENTS_MAX).map(({ asset, name, mediaType, size }) => ({ asset: toHex(asset), name, type: mediaType, size: Number(size) }))
}

/** @internal Ignores `system`, which the cluster cannot check inside a ciphertext. */
export function decodeBody(bytes: Uint8Array): Pick<Message, 'text' | 'custom' | 'uris' | 'attachments' | 'replyTo' | 'thread' | 'mentions' | 'relation'> {
  const { text, custom, attachmentUris, attachments, replyTo, thread, mentions, relation } = fromBinary(pb.MessageBodySchema, bytes)
  if (relation) return { text, uris: [], replyTo: 0, relation: fromProtoRelation(relation) }
  return {
    text, custom: parseCustom(custom), uris: attachmentUris.slice(0, ATTACHMENTS_MAX), attachments: fromProtoAttachments(attachments), replyTo: Number(replyTo),
    mentions: sanitizeMentions(mentions), thread: Number(thread) || undefined,
  }
}

function toProtoChange(tag: bigint, op: MessageOp): MessageInitShape<typeof pb.ChangeMessageSchema> {
  const { kind, text } = op
  return {
    tag, conversation: fromHex(op.conversation), seq: BigInt(op.seq), changeId: op.id,
    op: kind === 'delete' ? { case: 'delete', value: {} } : { case: kind, value: text },
  }
}

export function decode(bytes: Uint8Array): ServerFrame {
  const { frame } = fromBinary(pb.ServerFrameSchema, bytes)
  switch (frame.case) {
    case 'welcome': {
      const { user, device, node, resume, nodes } = frame.value
      return { type: 'welcome', user, device: formatDeviceId(device), node: Number(node), resume, nodes }
    }
    case 'sent': return decodeSent(frame.value)
    case 'deliver': return { type: 'deliver', messages: frame.value.messages.map(message) }
    case 'caughtUp': return { type: 'caughtUp' }
    case 'channelHeads': return { type: 'channelHeads', heads: frame.value.heads.map(decodeChannelHead) }
    case 'status': {
      const { conversation, delivered, read } = frame.value
      const unreadable = frame.value.unreadable.map(({ first, last }) => ({ first: Number(first), last: Number(last) }))
      return { type: 'status', conversation: toHex(conversation), delivered: Number(delivered), read: Number(read), unreadable }
    }
    case 'confirmed': {
      const { tag, conversation, read, problem } = frame.value
      return { type: 'confirmed', tag: Number(tag), conversation: toHex(conversation), read: Number(read), ...optionalProblem(problem) }
    }
    case 'historyPage': {
      const { tag, messages, expired, lastSeq, problem } = frame.value
      const page = { messages: messages.map(message), expired: Number(expired), last: Number(lastSeq) }
      return { type: 'page', tag: Number(tag), ...page, ...optionalProblem(problem) }
    }
    case 'changed': return { type: 'changed', tag: Number(frame.value.tag), ...optionalProblem(frame.value.problem) }
    case 'changes': return { type: 'changes', changes: frame.value.changes.map(change) }
    case 'changesConfirmed': return { type: 'changesConfirmed', tag: Number(frame.value.tag) }
    case 'typing': return { type: 'typing', conversation: toHex(frame.value.conversation), user: frame.value.user, on: frame.value.on }
    case 'presence': return { type: 'presence', users: frame.value.users.map(decodePresence) }
    case 'partial': {
      const { conversation, user, messageId, text } = frame.value
      return { type: 'partial', partial: { conversation: toHex(conversation), sender: user, messageId, text } }
    }
    case 'newGroup': return { type: 'newGroup', conversation: toHex(frame.value.conversation) }
    case 'left': return { type: 'left', conversation: toHex(frame.value.conversation) }
    case 'resume': return { type: 'resume', token: frame.value.token }
    case 'goAway': return { type: 'goAway', resume: frame.value.resume, nodes: frame.value.addresses }
    case 'nodes': return { type: 'nodes', nodes: frame.value.addresses }
    case 'pong': return { type: 'pong', tag: Number(frame.value.tag) }
    case 'problem': return { type: 'problem', problem: problem(frame.value) }
    default: return { type: 'other' }
  }
}

function decodeSent({ tag, result }: pb.Sent): ServerFrame {
  if (result.case === 'stored') {
    const { seq, atMs, order } = result.value
    return { type: 'sent', tag: Number(tag), stored: { seq: Number(seq), at: Number(atMs), order: Number(order) } }
  }
  return { type: 'sent', tag: Number(tag), ...optionalProblem(result.value) }
}

function optionalProblem(error: pb.Problem | undefined): { problem?: Problem } {
  return error ? { problem: problem(error) } : {}
}

function problem({ code, detail, retryable, retryAfterMs, unknown, expected }: pb.Problem): Problem {
  return { code, detail, retryable, retryAfter: Number(retryAfterMs), unknown, expected: Number(expected) }
}

function decodeChannelHead({ conversation, group, lastSeq, lastChange, read }: pb.ChannelHead): ChannelHead {
  return { conversation: toHex(conversation), group, last: Number(lastSeq), lastChange: Number(lastChange), read: Number(read) }
}

function decodePresence({ user, online, lastSeenMs, problem }: pb.UserPresence): Presence {
  return { user, online, lastSeen: Number(lastSeenMs), allowed: problem === '' }
}

function message(from: pb.Message): Message {
  const { body, state } = from
  return {
    conversation: toHex(from.conversation), seq: Number(from.seq), sender: from.sender,
    peer: from.group ? { kind: 'group', name: from.group } : { kind: 'direct', name: from.receiver },
    messageId: from.messageId, at: Number(from.atMs), text: body?.text ?? '', uris: body?.attachmentUris ?? [],
    attachments: fromProtoAttachments(body?.attachments), custom: parseCustom(body?.custom), system: body?.system || undefined,
    replyTo: Number(body?.replyTo ?? 0), edits: state?.edits ?? 0, deleted: state?.deleted ?? false,
    mentions: sanitizeMentions(body?.mentions), thread: Number(body?.thread) || undefined, replyCount: Number(state?.replies) || undefined,
    reactions: (state?.reactions ?? []).map(({ user, text }) => ({ user, text })),
    chain: toHex(from.chain), device: formatDeviceId(from.device), ...(body?.sealed ? { sealed: sealed(body.sealed) } : {}),
    ...(body?.sealed?.silent && { silent: true }),
  }
}

function formatDeviceId(device: bigint): string { return device.toString(16).padStart(16, '0') }

function sealed({ epoch, content }: pb.Sealed): EncryptedPayload {
  if (content.case !== 'handshake') return { epoch: Number(epoch), message: content.value ?? new Uint8Array() }
  const { commit, welcome, groupInfo, change } = content.value
  return { epoch: Number(epoch), handshake: { commit, welcome, groupInfo, change: Number(change) } }
}

function change(from: pb.Change): Change {
  return {
    conversation: toHex(from.conversation), number: Number(from.number), after: Number(from.after),
    by: from.by, at: Number(from.atMs), what: decodeChangeKind(from.kind?.kind),
  }
}

function decodeChangeKind(what: pb.ChangeKind['kind'] | undefined): Change['what'] {
  switch (what?.case) {
    case 'edited': {
      const { seq, text, metadata } = what.value
      return {
        kind: 'edited', seq: Number(seq), ...(text !== undefined && { text }),
        ...(metadata?.custom !== undefined && { custom: parseCustom(metadata.custom) ?? null }),
        ...(metadata?.setsMentions && { mentions: sanitizeMentions(metadata.mentions) ?? [] }),
      }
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
