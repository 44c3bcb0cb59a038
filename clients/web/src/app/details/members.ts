// The rules of the member list: its order, who may act on whom, and finding an id in a paged list.

import type { Member, Role } from '@synod/sdk'

/**
 * The number of rows that a list shows at first, and that it adds each time the user asks for more.
 */
export const PAGE_SIZE = 50
export const ROLES: Role[] = ['owner', 'admin', 'member']

/** Returns the owners, then the admins, then the others, each by id. */
export function byRole(members: Member[]): Member[] {
  return members.toSorted(
    (one, other) =>
      ROLES.indexOf(one.role) - ROLES.indexOf(other.role) || (one.userId < other.userId ? -1 : 1),
  )
}

/**
 * Whether a user with the role `own` may remove or ban a member with the role `other`. It assumes
 * that the user may remove or ban members at all.
 */
export function outranks(own: Role, other: Role): boolean {
  return own === 'owner' || other === 'member'
}

/**
 * Returns a cursor that sorts just before the ids that start with `prefix`. Ids consist of the
 * ASCII characters from `!` to `~`.
 */
export function cursorBefore(prefix: string): string {
  if (!prefix) return ''
  const head = prefix.slice(0, -1)
  const last = prefix.charCodeAt(prefix.length - 1)
  return last === '!'.charCodeAt(0)
    ? cursorBefore(head)
    : `${head}${String.fromCharCode(last - 1)}`.padEnd(255, '~')
}
