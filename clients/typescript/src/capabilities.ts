// What the user may do in a conversation. The cluster decides that, and tells the client in each entry
// of the conversation list (docs/reference/managed-groups.md).

import type { Conversation } from './records.js'

/** A kind of action in a conversation. */
export type Capability =
  | 'post'
  | 'attach'
  | 'react'
  | 'edit'
  | 'delete'
  | 'leave'
  | 'invite'
  | 'remove'
  | 'moderate'
  | 'update'
  | 'pin'
  | 'mention_all'
  | 'retention'
  | 'encrypt'
  | 'destroy'

const ALWAYS: Capability[] = ['react', 'delete']
const WITH_POST: Capability[] = ['post', 'attach', 'edit']
const AS_ADMIN: Capability[] = ['invite', 'remove', 'moderate', 'update']

/**
 * Returns whether the user may do something in a conversation, so that an interface can leave out what
 * the cluster would refuse. `edit` and `delete` are about the user's own messages, and `moderate` about
 * those of others.
 *
 * @example
 * if (can(conversation, 'attach')) showPaperClip()
 */
export function can(conversation: Conversation, capability: Capability): boolean {
  if (conversation.left) return false
  return (conversation.capabilities ?? assumedCapabilities(conversation)).includes(capability)
}

/**
 * Returns the capabilities of an ordinary conversation, for use when the cluster has reported none.
 *
 * That is so until the conversation exists and its list entry has been fetched.
 */
function assumedCapabilities({ kind, role, canPost }: Conversation): Capability[] {
  if (kind === 'direct') return [...ALWAYS, ...WITH_POST, 'pin', 'retention', 'encrypt']
  const assumed = canPost ? [...ALWAYS, ...WITH_POST] : [...ALWAYS]
  const isAdmin = role === 'admin' || role === 'owner'
  if (role) assumed.push('leave')
  if (kind === 'group' || isAdmin) assumed.push('pin', 'mention_all')
  if (isAdmin) {
    assumed.push(...AS_ADMIN)
    if (kind === 'group') assumed.push('encrypt')
  }
  if (role === 'owner') assumed.push('retention', 'destroy')
  return assumed
}
