// Fetches users' profiles and groups.

import { boundId } from '../bounds.js'
import { checkDerivedId } from '../ids.js'
import type { Narrowed, Schemas } from '../routes.js'
import type { Group, User } from '../types.js'
import type { Requests } from './requests.js'
import { route } from './transport.js'

export class PeopleApi {
  constructor(private readonly requests: Requests) {}

  /**
   * Returns the profiles of up to 100 users. Users who do not exist are left out. If `unavailable`
   * is true, other users may be missing too.
   */
  users(ids: string[]): Promise<{ users: User[]; unavailable: boolean }> {
    const request = route('get', '/v1/users', { query: { id: ids } })
    return this.requests.read(request, ({ users, unavailable }) => ({
      users: users.filter(({ userId }) => ids.includes(userId)).map(toUser),
      unavailable: unavailable === true,
    }))
  }

  async user(user: string): Promise<User> {
    return toUser(await this.requests.call('get', '/v1/users/{user}', { path: { user } }))
  }

  async createGroup(body: Schemas['CreateGroupRequest']): Promise<Schemas['GroupIds']> {
    return this.requests.read(route('post', '/v1/groups', { body }), (created) => {
      checkDerivedId(created.conversationId, '', { kind: 'group', name: boundId(created.groupId) })
      return created
    })
  }

  async group(group: string): Promise<Group> {
    const found = await this.requests.call('get', '/v1/groups/{group}', { path: { group } })
    return found as Narrowed<Schemas['Group'], Group>
  }
}

export function toUser(profile: Schemas['Profile']): User {
  return profile as Narrowed<Schemas['Profile'], User>
}
