// Invitations to groups and channels.
//
// An invitation is a signed token that the cluster does not store or list. So this device remembers
// the invitations that it created, in order to show and revoke them later.

import { localProblem, SynodError } from './errors.js'
import { group, type Peer } from './ids.js'
import type { RestClient } from './rest.js'
import type { Store } from './store.js'

/** Whoever has `token` can join until `expiresAt`, in milliseconds since the Unix epoch. */
export interface Invitation {
  groupId: string
  token: string
  expiresAt: number
}
/** The name of the group or channel, and the id of the user who invites. */
export interface InvitationPreview {
  name: string
  by: string
}

/** The most invitations that a device remembers; it forgets the oldest. */
const REMEMBERED_MAX = 500
const TOKEN = /^[\w-]{1,2000}\.[\w-]{86}$/

/**
 * The calls for invitations. A call that takes a token rejects with `no_such_invitation` if the
 * token is malformed or altered.
 */
export class Invitations {
  /** @internal */
  constructor(
    private readonly rest: Pick<RestClient, 'call'>,
    private readonly store: Store,
    private readonly onJoined: (groupId: string) => Promise<unknown>,
  ) {}

  /**
   * Creates an invitation that lasts a week by default, and 30 days at most. The user must be an
   * owner or admin.
   */
  async create(groupId: string, { ttlSeconds }: { ttlSeconds?: number } = {}): Promise<Invitation> {
    const { token, expiresAt } = await this.rest.call('post', '/v1/groups/{group}/invitations', {
      path: { group: groupId },
      body: { ttl: ttlSeconds },
    })
    const invitation = { groupId, token, expiresAt: Date.parse(expiresAt) }
    await this.store.account.updateList('invitations', (all) =>
      [invitation, ...all.filter((old) => old.token !== token)].slice(0, REMEMBERED_MAX),
    )
    return invitation
  }

  /** Returns the invitations that this device created and has not revoked, newest first, without expired ones. */
  async list(groupId: string): Promise<Invitation[]> {
    return (await this.store.account.list('invitations')).filter(
      (one) => one.groupId === groupId && one.expiresAt > Date.now(),
    )
  }

  /**
   * Revokes an invitation. Users can revoke their own invitations, and owners and admins can revoke
   * anyone's. Users who have already accepted the invitation remain members.
   */
  async revoke(token: string): Promise<void> {
    await this.rest
      .call('delete', '/v1/invitations/{invitation}', { path: { invitation: checkToken(token) } })
      .catch((error: unknown) => {
        if (!(error instanceof SynodError) || error.code !== 'invitation_expired') throw error
      })
    await this.store.account.updateList('invitations', (all) =>
      all.filter((one) => one.token !== token),
    )
  }

  /**
   * Returns which group or channel an invitation is for, without joining it.
   *
   * Like `accept`, it rejects with `invitation_expired`, `invitation_revoked`,
   * `inviter_not_allowed` or `banned`. It rejects with `not_allowed` if this user was removed after
   * the invitation was created.
   */
  async preview(token: string): Promise<InvitationPreview> {
    return this.rest.call('get', '/v1/invitations/{invitation}', {
      path: { invitation: checkToken(token) },
    })
  }

  /** Joins the group or channel. It has no effect if the user is already a member. */
  async accept(token: string): Promise<Peer> {
    const { groupId } = await this.rest.call('post', '/v1/invitations', {
      body: { token: checkToken(token) },
    })
    await this.onJoined(groupId).catch(() => {}) // The connection reports the new conversation too.
    return group(groupId)
  }
}

/**
 * Throws unless `token` has the format of an invitation. The token comes from a link that anyone
 * can write, and it becomes part of the path of an authenticated request.
 */
function checkToken(token: string): string {
  if (typeof token === 'string' && TOKEN.test(token)) return token
  throw new SynodError(localProblem('no_such_invitation', 'This is not a complete invitation.'))
}
