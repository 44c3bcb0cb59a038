// Codec between `synod/1` protobuf frames and plain objects. Integers are sequence numbers and
// milliseconds, far below 2^53, so they become `number`s; ids become strings.

import { create, fromBinary, toBinary, type MessageInitShape } from '@bufbuild/protobuf'
import { BinaryReader } from '@bufbuild/protobuf/wire'
import {
  ATTACHMENTS_MAX,
  boundContent,
  boundCount,
  boundId,
  boundMessage,
  boundName,
  boundRanges,
  boundText,
  boundTime,
  checkConversationId,
  checkSeq,
  TIMER_MS_MAX,
} from './bounds.js'
import type { Problem } from './errors.js'
import './utf8.js'
import * as pb from './generated/frames_pb.js'
import { checkDerivedId, fromHex, toHex, type ConversationId } from './ids.js'
import { decodeImage, encodeImage, type LinkPreview } from './link-preview.js'
import { sanitizeMentions } from './mentions.js'
import {
  assetId,
  parseCustom,
  toAttachments,
  type Attachment,
  type Change,
  type ChannelHead,
  type Head,
  type ListFlags,
  type Message,
  type OutgoingMessage,
  type EncryptedPayload,
  type MessageOp,
  type Relation,
  type SeqRange,
} from './records.js'
import type { PartialMessage, Presence } from './types.js'

/** A frame from the client to a node. */
export type ClientFrame =
  | {
      type: 'hello'
      token: string
      installation?: string | undefined
      resume: string
      background?: boolean
      heads?: boolean
    }
  | { type: 'background'; background: boolean }
  /**
   * `predecessor` is the fingerprint of this device's last stored message in the conversation, or 0
   * if there is none.
   */
  | { type: 'send'; tag: number; message: OutgoingMessage; predecessor: number }
  | { type: 'change'; tag: number; op: MessageOp }
  | {
      type: 'confirm'
      tag: number
      conversation: ConversationId
      seq: number
      read: boolean
      unreadable?: SeqRange[]
    }
  | { type: 'confirmChanges'; tag: number; conversation: ConversationId; change: number }
  | { type: 'history'; tag: number; conversation: ConversationId; before: number }
  | { type: 'typing'; conversation: ConversationId; on: boolean }
  | { type: 'watch'; tag: number; users: string[] }
  | { type: 'ping'; tag: number }

/** A frame from a node to the client. */
export type ServerFrame =
  /** `nodes`: addresses of the other nodes, as `host:port`. */
  | {
      type: 'welcome'
      user: string
      device: string
      node: number
      resume: string
      nodes: string[]
      encryptionForbidden?: boolean
    }
  | {
      type: 'sent'
      tag: number
      stored?: { seq: number; at: number; order: number }
      problem?: Problem
    }
  | { type: 'deliver'; messages: Message[] }
  /** The backlog from before this connection has been delivered. */
  | { type: 'caughtUp' }
  | { type: 'heads'; heads: (Head | ChannelHead)[] }
  | { type: 'listFlags'; conversation: ConversationId; flags: ListFlags }
  /** `clearedUpTo` is absent if the user has never deleted the conversation for themselves. */
  | {
      type: 'entryChanged'
      conversation: ConversationId
      markedUnread: boolean
      clearedUpTo: number | undefined
    }
  /** The node may have dropped updates to the conversation list. */
  | { type: 'listChanged' }
  | {
      type: 'status'
      conversation: ConversationId
      delivered: number
      read: number
      unreadable: SeqRange[]
    }
  | {
      type: 'confirmed'
      tag: number
      conversation: ConversationId
      read: number
      problem?: Problem
    }
  | {
      type: 'page'
      tag: number
      messages: Message[]
      expired: number
      last: number
      problem?: Problem
    }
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
  | { type: 'goAway'; resume: string; nodes: string[]; encryptionForbidden?: boolean }
  /** The addresses of the other nodes changed. */
  | { type: 'nodes'; nodes: string[] }
  | { type: 'pong'; tag: number }
  | { type: 'problem'; problem: Problem }
  /** A frame that needs no handling, or an unknown one from a newer node. */
  | { type: 'other' }

export const HISTORY_PAGE_SIZE = 50
/** The maximum size of a frame. A node refuses longer frames, and never sends one. */
export const FRAME_BYTES_MAX = 1 << 20
/**
 * The most messages, changes or users that the client accepts in one frame. This is several times
 * what a node sends.
 */
const FRAME_ITEMS_MAX = 2_048
/** The maximum number of members that is decoded from one `added` change. */
const MEMBERS_MAX = 1_024

type ProtoFrame = MessageInitShape<typeof pb.ClientFrameSchema>['frame']

export function encode(frame: ClientFrame): Uint8Array<ArrayBuffer> {
  const bytes = toBinary(
    pb.ClientFrameSchema,
    create(pb.ClientFrameSchema, { frame: toProtoFrame(frame) }),
  )
  return bytes as Uint8Array<ArrayBuffer>
}

function toProtoFrame(frame: ClientFrame): ProtoFrame {
  const tag = 'tag' in frame ? BigInt(frame.tag) : 0n
  switch (frame.type) {
    case 'hello':
      return {
        case: 'hello',
        value: {
          token: frame.token,
          device: frame.installation ?? '',
          version: 1,
          resume: frame.resume,
          nodes: true,
          background: frame.background ?? false,
          heads: frame.heads ?? false,
        },
      }
    case 'background':
      return { case: 'setBackground', value: { background: frame.background } }
    case 'send':
      return { case: 'send', value: toProtoSend(tag, frame.message, frame.predecessor) }
    case 'change':
      return { case: 'changeMessage', value: toProtoChange(tag, frame.op) }
    case 'confirm': {
      const unreadable = frame.unreadable?.map(({ first, last }) => ({
        first: BigInt(first),
        last: BigInt(last),
      }))
      return {
        case: 'confirm',
        value: {
          tag,
          conversation: fromHex(frame.conversation),
          seq: BigInt(frame.seq),
          read: frame.read,
          unreadable,
        },
      }
    }
    case 'confirmChanges':
      return {
        case: 'confirmChanges',
        value: { tag, conversation: fromHex(frame.conversation), change: BigInt(frame.change) },
      }
    case 'history': {
      const of = { case: 'conversation' as const, value: fromHex(frame.conversation) }
      return {
        case: 'readHistory',
        value: { tag, of, before: BigInt(frame.before), limit: HISTORY_PAGE_SIZE },
      }
    }
    case 'typing':
      return { case: 'typing', value: { conversation: fromHex(frame.conversation), on: frame.on } }
    case 'watch':
      return { case: 'watchPresence', value: { tag, users: frame.users } }
    case 'ping':
      return { case: 'ping', value: { tag } }
  }
}

function toProtoSend(
  tag: bigint,
  message: OutgoingMessage,
  predecessor: number,
): MessageInitShape<typeof pb.SendSchema> {
  const { kind, name } = message.peer
  return {
    tag,
    order: BigInt(message.order),
    predecessor: BigInt(predecessor),
    messageId: message.id,
    to: kind === 'direct' ? { case: 'receiver', value: name } : { case: 'group', value: name },
    body: message.sealed ? toEncryptedBody(message, message.sealed) : toProtoBody(message),
  }
}

function toProtoBody(message: OutgoingMessage): MessageInitShape<typeof pb.MessageBodySchema> {
  const uris = message.files.flatMap((file) => file.uri ?? [])
  return {
    text: message.text,
    custom: message.custom ? JSON.stringify(message.custom) : '',
    clientTimestamp: new Date(message.at).toISOString(),
    attachment: uris.length > 0,
    attachmentUris: uris,
    replyTo: BigInt(message.replyTo),
    thread: BigInt(message.thread ?? 0),
    attachments: toAttachments(message.files).map(({ asset, name, type, size }) => ({
      asset: fromHex(asset),
      name,
      mediaType: type,
      size: BigInt(size),
    })),
    mentions: message.mentions ?? [],
    mentionAll: message.mentionAll,
    linkPreview: message.linkPreview && {
      ...message.linkPreview,
      image: decodeImage(message.linkPreview.image)?.bytes,
    },
    relation: message.relation && {
      ...message.relation,
      kind: RELATION_KINDS[message.relation.kind],
      seq: BigInt(message.relation.seq),
    },
  }
}

const RELATION_KINDS = {
  edit: pb.RelationKind.EDIT,
  reaction: pb.RelationKind.REACTION,
  unknown: pb.RelationKind.UNSPECIFIED,
}

function fromProtoRelation({ kind, seq, sender, messageId }: pb.Relation): Relation {
  return {
    kind:
      kind === RELATION_KINDS.edit
        ? 'edit'
        : kind === RELATION_KINDS.reaction
          ? 'reaction'
          : 'unknown',
    seq: boundCount(seq),
    sender: boundId(sender),
    messageId: boundId(messageId),
  }
}

/**
 * Builds the wire body of an encrypted message.
 *
 * Of its attachments, only the asset paths are sent in plaintext, so that the cluster lets the
 * members fetch them. File names stay inside the ciphertext.
 */
function toEncryptedBody(
  { files, at, relation }: OutgoingMessage,
  { epoch, message, handshake }: EncryptedPayload,
): MessageInitShape<typeof pb.MessageBodySchema> {
  if (handshake) {
    const value = { ...handshake, change: BigInt(handshake.change) }
    return { sealed: { epoch: BigInt(epoch), content: { case: 'handshake', value } } }
  }
  const uris = files.flatMap((file) => file.uri?.split('#')[0] ?? []).filter(assetId)
  return {
    clientTimestamp: new Date(at).toISOString(),
    attachment: uris.length > 0,
    attachmentUris: uris,
    sealed: {
      epoch: BigInt(epoch),
      content: { case: 'message', value: message ?? new Uint8Array() },
      silent: relation !== undefined,
    },
  }
}

/** Encodes the plaintext of an encrypted message. */
export function encodeBody(message: OutgoingMessage): Uint8Array {
  return toBinary(pb.MessageBodySchema, create(pb.MessageBodySchema, toProtoBody(message)))
}

function fromProtoAttachments(files: pb.Attachment[] = []): Attachment[] | undefined {
  if (files.length === 0) return undefined
  return files.slice(0, ATTACHMENTS_MAX).map(({ asset, name, mediaType, size }) => ({
    asset: toHex(asset),
    name,
    type: mediaType,
    size: Number(size),
  }))
}

/** Returns the rarely used fields of a message body. A field that is not set is left out. */
function optionalContent(body: pb.MessageBody | undefined): {
  mentionAll?: true
  linkPreview?: LinkPreview
} {
  const { mentionAll, linkPreview } = body ?? {}
  return {
    ...(mentionAll && { mentionAll }),
    ...(linkPreview && { linkPreview: { ...linkPreview, image: encodeImage(linkPreview.image) } }),
  }
}

/**
 * @internal Decodes the plaintext of an encrypted message. It ignores the `system` flag, because
 * the cluster cannot check who set that flag inside a ciphertext.
 */
export function decodeBody(
  bytes: Uint8Array,
): Pick<
  Message,
  | 'text'
  | 'custom'
  | 'uris'
  | 'attachments'
  | 'replyTo'
  | 'thread'
  | 'mentions'
  | 'mentionAll'
  | 'linkPreview'
  | 'relation'
> {
  const body = fromBinary(pb.MessageBodySchema, bytes)
  const { text, custom, attachmentUris, attachments, replyTo, thread, mentions, relation } = body
  if (relation)
    return { text: boundText(text), uris: [], replyTo: 0, relation: fromProtoRelation(relation) }
  return boundContent({
    text,
    custom: parseCustom(custom),
    uris: attachmentUris,
    attachments: fromProtoAttachments(attachments),
    replyTo: Number(replyTo),
    mentions: sanitizeMentions(mentions),
    thread: Number(thread) || undefined,
    ...optionalContent(body),
  })
}

function toProtoChange(
  tag: bigint,
  op: MessageOp,
): MessageInitShape<typeof pb.ChangeMessageSchema> {
  const { kind, text } = op
  const target = {
    tag,
    conversation: fromHex(op.conversation),
    seq: BigInt(op.seq),
    changeId: op.id,
  }
  if (kind === 'delete') return { ...target, op: { case: 'delete', value: {} } }
  if (kind === 'pin' || kind === 'unpin')
    return { ...target, op: { case: 'pin', value: kind === 'pin' } }
  return { ...target, op: { case: kind, value: text } }
}

/**
 * Throws if a frame has too many items. They are counted before the frame is decoded, because an
 * empty message takes two bytes on the wire but a kilobyte of memory once decoded.
 */
function checkFrameSize(bytes: Uint8Array): void {
  if (bytes.length > FRAME_BYTES_MAX)
    throw new RangeError(`frame of ${bytes.length} bytes exceeds the limit`)
  const frame = new BinaryReader(bytes)
  let items = 0
  while (frame.pos < frame.len) {
    const [number, type] = frame.tag()
    if (!pb.ServerFrameSchema.fields.some((field) => field.number === number)) {
      frame.skip(type, number)
      continue
    }
    const content = new BinaryReader(frame.bytes())
    while (content.pos < content.len) {
      content.skip(content.tag()[1])
      items += 1
      if (items > FRAME_ITEMS_MAX)
        throw new RangeError(`frame has more than ${FRAME_ITEMS_MAX} items`)
    }
  }
}

/** Throws if the frame is malformed or too large, which only a node can cause. */
export function decode(bytes: Uint8Array): ServerFrame {
  checkFrameSize(bytes)
  const { frame } = fromBinary(pb.ServerFrameSchema, bytes)
  switch (frame.case) {
    case 'welcome': {
      const { user, device, node, resume, nodes } = frame.value
      return {
        type: 'welcome',
        user,
        device: formatDeviceId(device),
        node: Number(node),
        resume,
        nodes,
        ...(frame.value.encryptionForbidden && { encryptionForbidden: true }),
      }
    }
    case 'sent':
      return decodeSent(frame.value)
    case 'deliver':
      return { type: 'deliver', messages: frame.value.messages.map(message) }
    case 'caughtUp':
      return { type: 'caughtUp' }
    case 'channelHeads':
      return { type: 'heads', heads: frame.value.heads.map(decodeChannelHead) }
    case 'heads':
      return { type: 'heads', heads: frame.value.heads.map(decodeHead) }
    case 'listChanged': {
      const { conversation, pinned, archived, muted, mentionsOnly } = frame.value
      if (conversation.length === 0) return { type: 'listChanged' }
      return {
        type: 'listFlags',
        conversation: checkConversationId(toHex(conversation)),
        flags: { pinned, archived, muted, mentionsOnly },
      }
    }
    case 'entryChanged': {
      const { conversation, markedUnread, clearedUpTo } = frame.value
      return {
        type: 'entryChanged',
        conversation: checkConversationId(toHex(conversation)),
        markedUnread,
        clearedUpTo: clearedUpTo === undefined ? undefined : boundCount(clearedUpTo),
      }
    }
    case 'status': {
      const { conversation, delivered, read } = frame.value
      const unreadable = boundRanges(frame.value.unreadable)
      return {
        type: 'status',
        conversation: toHex(conversation),
        delivered: boundCount(delivered),
        read: boundCount(read),
        unreadable,
      }
    }
    case 'confirmed': {
      const { tag, conversation, read, problem } = frame.value
      return {
        type: 'confirmed',
        tag: boundCount(tag),
        conversation: toHex(conversation),
        read: boundCount(read),
        ...optionalProblem(problem),
      }
    }
    case 'historyPage': {
      const { tag, messages, expired, lastSeq, problem } = frame.value
      const page = {
        messages: messages.map(message),
        expired: boundCount(expired),
        last: boundCount(lastSeq),
      }
      return { type: 'page', tag: boundCount(tag), ...page, ...optionalProblem(problem) }
    }
    case 'changed':
      return {
        type: 'changed',
        tag: boundCount(frame.value.tag),
        ...optionalProblem(frame.value.problem),
      }
    case 'changes':
      return { type: 'changes', changes: frame.value.changes.map(change) }
    case 'changesConfirmed':
      return { type: 'changesConfirmed', tag: boundCount(frame.value.tag) }
    case 'typing':
      return {
        type: 'typing',
        conversation: toHex(frame.value.conversation),
        user: boundId(frame.value.user),
        on: frame.value.on,
      }
    case 'presence':
      return { type: 'presence', users: frame.value.users.map(decodePresence) }
    case 'partial': {
      const { conversation, user, messageId, text } = frame.value
      return {
        type: 'partial',
        partial: {
          conversation: toHex(conversation),
          sender: boundId(user),
          messageId: boundId(messageId),
          text: boundText(text),
        },
      }
    }
    case 'newGroup':
      return {
        type: 'newGroup',
        conversation: checkConversationId(toHex(frame.value.conversation)),
      }
    case 'left':
      return { type: 'left', conversation: toHex(frame.value.conversation) }
    case 'resume':
      return { type: 'resume', token: frame.value.token }
    case 'goAway':
      return { type: 'goAway', resume: frame.value.resume, nodes: frame.value.addresses }
    case 'nodes':
      return { type: 'nodes', nodes: frame.value.addresses }
    case 'pong':
      return { type: 'pong', tag: boundCount(frame.value.tag) }
    case 'problem':
      return { type: 'problem', problem: problem(frame.value) }
    default:
      return { type: 'other' }
  }
}

function decodeSent({ tag, result }: pb.Sent): ServerFrame {
  if (result.case === 'stored') {
    const { seq, atMs, order } = result.value
    return {
      type: 'sent',
      tag: boundCount(tag),
      stored: { seq: checkSeq(seq), at: boundTime(atMs), order: boundCount(order) },
    }
  }
  return { type: 'sent', tag: boundCount(tag), ...optionalProblem(result.value) }
}

function optionalProblem(error: pb.Problem | undefined): { problem?: Problem } {
  return error ? { problem: problem(error) } : {}
}

function problem({
  code,
  detail,
  retryable,
  retryAfterMs,
  unknown,
  expected,
}: pb.Problem): Problem {
  return {
    code,
    detail: boundText(detail),
    retryable,
    retryAfter: boundCount(retryAfterMs, TIMER_MS_MAX),
    unknown,
    expected: boundCount(expected),
  }
}

function decodeHead({ conversation, lastSeq }: pb.Head | pb.ChannelHead): Head {
  return { conversation: checkConversationId(toHex(conversation)), last: boundCount(lastSeq) }
}

function decodeChannelHead(head: pb.ChannelHead): ChannelHead {
  const { group, lastChange, read } = head
  checkDerivedId(toHex(head.conversation), '', { kind: 'group', name: boundId(group) })
  return {
    ...decodeHead(head),
    group: boundId(group),
    lastChange: boundCount(lastChange),
    read: boundCount(read),
  }
}

function decodePresence({ user, online, lastSeenMs, problem }: pb.UserPresence): Presence {
  const presence = { user: boundId(user), online, lastSeen: boundTime(lastSeenMs) }
  if (problem === 'overloaded' || problem === 'rate_limited')
    return { ...presence, allowed: false, pending: true }
  return { ...presence, allowed: problem === '' }
}

function message(from: pb.Message): Message {
  const { body, state } = from
  const decoded = boundMessage({
    conversation: toHex(from.conversation),
    seq: Number(from.seq),
    sender: from.sender,
    peer: from.group
      ? { kind: 'group', name: from.group }
      : { kind: 'direct', name: from.receiver },
    messageId: from.messageId,
    at: Number(from.atMs),
    text: body?.text ?? '',
    uris: body?.attachmentUris ?? [],
    attachments: fromProtoAttachments(body?.attachments),
    custom: parseCustom(body?.custom),
    system: body?.system || undefined,
    replyTo: Number(body?.replyTo ?? 0),
    edits: state?.edits ?? 0,
    deleted: state?.deleted ?? false,
    mentions: sanitizeMentions(body?.mentions),
    ...optionalContent(body),
    thread: Number(body?.thread) || undefined,
    replyCount: Number(state?.replies) || undefined,
    reactions: state?.reactions ?? [],
    chain: toHex(from.chain),
    device: formatDeviceId(from.device),
    ...(body?.sealed ? { sealed: sealed(body.sealed) } : {}),
    ...(body?.sealed?.silent && { silent: true }),
  })
  checkDerivedId(decoded.conversation, decoded.sender, decoded.peer)
  return decoded
}

function formatDeviceId(device: bigint): string {
  return device.toString(16).padStart(16, '0')
}

function sealed({ epoch, content }: pb.Sealed): EncryptedPayload {
  if (content.case !== 'handshake')
    return {
      epoch: boundCount(epoch),
      message: content.case === 'message' ? content.value : new Uint8Array(),
    }
  const { commit, welcome, groupInfo, change } = content.value
  return {
    epoch: boundCount(epoch),
    handshake: { commit, welcome, groupInfo, change: boundCount(change) },
  }
}

function change(from: pb.Change): Change {
  return {
    conversation: checkConversationId(toHex(from.conversation)),
    number: boundCount(from.number),
    after: boundCount(from.after),
    by: boundId(from.by),
    at: boundTime(from.atMs),
    what: decodeChangeKind(from.kind?.kind),
  }
}

function decodeChangeKind(what: pb.ChangeKind['kind'] | undefined): Change['what'] {
  switch (what?.case) {
    case 'edited': {
      const { seq, text, metadata } = what.value
      return {
        kind: 'edited',
        seq: boundCount(seq),
        ...(text !== undefined && { text: boundText(text) }),
        ...(metadata?.custom !== undefined && { custom: parseCustom(metadata.custom) ?? null }),
        ...(metadata?.setsMentions && { mentions: sanitizeMentions(metadata.mentions) ?? [] }),
      }
    }
    case 'deleted':
      return { kind: 'deleted', seq: boundCount(what.value) }
    case 'reacted':
      return {
        kind: 'reacted',
        seq: boundCount(what.value.seq),
        text: boundName(what.value.reaction),
      }
    case 'pinned':
      return { kind: 'pinned', seq: boundCount(what.value.seq), pinned: what.value.pinned }
    case 'renamed':
      return { kind: 'renamed', name: boundName(what.value) }
    case 'roleSet':
      return { kind: 'role', member: boundId(what.value.member), role: what.value.role }
    case 'added':
      return { kind: 'added', members: what.value.members.slice(0, MEMBERS_MAX).map(boundId) }
    case 'removed':
      return { kind: 'removed', member: boundId(what.value.member) }
    case 'updated':
      return { kind: 'updated' }
    case 'retentionSet':
      return { kind: 'retention', seconds: boundCount(what.value.seconds) }
    default:
      return { kind: 'unknown' }
  }
}
