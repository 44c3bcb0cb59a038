// A conversation counts its epochs across resets, while each MLS group counts from 0. The group id
// carries the difference (decision 55).

import { fromHex, toHex, type ConversationId } from '../ids.js'
import type { Group } from './mls.js'

const BASE_DIGITS = 16

/**
 * The id of the MLS group created in epoch `base`: the conversation's id, then `base` as 8
 * big-endian bytes unless it is 0.
 */
export function groupIdOf(id: ConversationId, base: number): Uint8Array {
  return fromHex(base === 0 ? id : id + base.toString(16).padStart(BASE_DIGITS, '0'))
}

/** The inverse of `groupIdOf`; undefined if the group does not belong to this conversation. */
export function baseOf(id: ConversationId, groupId: Uint8Array): number | undefined {
  const hex = toHex(groupId)
  const base = parseInt(hex.slice(id.length) || '0', 16)
  return Number.isSafeInteger(base) && hex === toHex(groupIdOf(id, base)) ? base : undefined
}

/** The current epoch of a group, as the conversation counts it. */
export function epochOf(id: ConversationId, { groupContext }: Group): number {
  return (baseOf(id, groupContext.groupId) ?? 0) + Number(groupContext.epoch)
}
