// Applies edits and reactions in encrypted conversations.
//
// Such an edit or reaction is a message with a `Relation`, which a device applies to the message
// that it targets (docs/reference/end-to-end-encryption.md, Edits and reactions).
//
// Relations are kept in an index. The key of a relation starts with a prefix that consists of:
//
// - the seq of the target message
// - the relation's sender and kind
// - the sender and message id that the target has, according to the relation
//
// Of the relations with the same prefix, the latest one takes effect. It is always the last row
// under that prefix, in whatever order the relations arrived. If a relation states the wrong sender
// or message id for its target, it gets a different prefix and is never read.

import { invalid } from './errors.js'
import {
  isControl,
  isReadable,
  type Message,
  type MessageOp,
  type Relation,
  type Signer,
} from './records.js'
import { between, keyOf, numbered, type Position, type Tables } from './tables.js'
import { decodeBody } from './wire.js'

/**
 * The maximum size of a reaction. This is the cluster's limit, but the cluster cannot enforce it
 * inside an encrypted message.
 */
const REACTION_BYTES_MAX = 64

/**
 * A row of the relation index. `seq` and `sender` are those of the edit or reaction itself, and
 * `target` is the `seq` of the message that it applies to.
 */
export interface StoredRelation extends Position {
  key: string
  sender: string
  kind: Relation['kind']
  target: number
  text: string
  signer?: Signer
}

function prefixOf(conversation: string, sender: string, relation: Relation): string {
  return `${numbered(conversation, relation.seq)}/${JSON.stringify([relation.kind, sender, relation.sender, relation.messageId])}`
}

function relationTo({ seq, sender, messageId }: Message, kind: Relation['kind']): Relation {
  return { kind, seq, sender, messageId }
}

function fitsReaction(text: string): boolean {
  return new TextEncoder().encode(text).length <= REACTION_BYTES_MAX
}

/**
 * Builds the relation (an encrypted edit or reaction) for this user's operation on `target`. Throws
 * if the other members would ignore that relation.
 */
export function toRelation(
  { kind, text }: Pick<MessageOp, 'kind' | 'text'>,
  target: Message | undefined,
  me: string,
): Relation {
  if (!target || !canBeTarget(target))
    throw invalid('message', 'must be a message that this device can read')
  if (kind === 'edit' && (target.sender !== me || target.system))
    throw invalid('message', 'must be an own message')
  if (kind !== 'edit' && !fitsReaction(text))
    throw invalid('reaction', `must have at most ${REACTION_BYTES_MAX} bytes`)
  return relationTo(target, kind === 'edit' ? 'edit' : 'reaction')
}

function canBeTarget(message: Message): boolean {
  return isReadable(message) && !isControl(message)
}

/**
 * Adds a decrypted relation to the index, unless the relation is invalid regardless of its target.
 * Returns whether it was added.
 */
export async function indexRelation(
  tx: Tables,
  { conversation, seq, sender, text, signer }: Message,
  relation: Relation,
): Promise<boolean> {
  const { kind, seq: target } = relation
  const isAllowed =
    kind === 'edit' ? sender === relation.sender : kind === 'reaction' && fitsReaction(text)
  if (!isAllowed || target < 1 || target >= seq) return false
  await tx.relations.put({
    key: numbered(prefixOf(conversation, sender, relation), seq),
    conversation,
    seq,
    sender,
    kind,
    target,
    text,
    ...(signer && { signer }),
  })
  tx.lastTargets.delete(conversation)
  return true
}

export function unindexRelation(
  tx: Tables,
  { conversation, seq, sender }: Message,
  relation: Relation,
): Promise<void> {
  return tx.relations.delete(numbered(prefixOf(conversation, sender, relation), seq))
}

/**
 * Updates `target` with the latest relation (encrypted edit or reaction) of this `kind` from
 * `sender`. If no such relation remains, this undoes the effect of any that was applied earlier.
 */
export async function withLatestRelation(
  tx: Tables,
  target: Message,
  kind: Relation['kind'],
  sender: string,
): Promise<Message> {
  if (!canBeTarget(target)) return target
  const [latest] = await tx.relations.getAll(
    between(prefixOf(target.conversation, sender, relationTo(target, kind)), 0, Infinity),
    1,
  )
  if (kind === 'reaction') {
    const isOwn = ({ user }: { user: string }) => user === sender
    const { text = '', signer } = latest ?? {}
    const oldSigner = target.reactionSigners?.find(isOwn)?.signer
    if ((target.reactions.find(isOwn)?.text ?? '') === text && oldSigner?.key === signer?.key)
      return target
    const others = target.reactions.filter((it) => !isOwn(it))
    const signers = target.reactionSigners?.filter((it) => !isOwn(it)) ?? []
    if (signer) signers.push({ user: sender, signer })
    return {
      ...target,
      reactions: text ? [...others, { user: sender, text }] : others,
      reactionSigners: signers.length > 0 ? signers : undefined,
    }
  }
  if (kind !== 'edit' || sender !== target.sender || target.system) return target
  if (latest)
    return latest.text === target.text && target.edits > 0
      ? target
      : { ...target, text: latest.text, edits: target.edits + 1, editSigner: latest.signer }
  const original = target.edits > 0 && (await tx.plaintexts.get(keyOf(target)))
  return original
    ? { ...target, text: decodeBody(original.body).text, edits: 0, editSigner: undefined }
    : target
}

/**
 * Returns `target` with the stored relations (encrypted edits and reactions) applied to it. These
 * are the relations that arrived before this copy of the message did.
 */
export async function withRelations(tx: Tables, target: Message): Promise<Message> {
  const { conversation, seq } = target
  // Skip the lookup if this message is newer than the target of every stored relation. That is the
  // usual case, because messages mostly arrive in order, before any relation to them.
  const lastTarget =
    tx.lastTargets.get(conversation) ??
    (await tx.relations.getAll(between(conversation, 0, Infinity), 1))[0]?.target ??
    0
  tx.lastTargets.set(conversation, lastTarget)
  if (seq > lastTarget) return target
  const applied = new Set<string>()
  await tx.relations.forEach(between(conversation, seq, seq + 1), async ({ kind, sender }) => {
    if (!applied.has(`${kind} ${sender}`))
      target = await withLatestRelation(tx, target, kind, sender)
    applied.add(`${kind} ${sender}`)
  })
  return target
}
