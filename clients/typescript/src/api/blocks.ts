// `client.blocks`: the users whom this user has blocked.

import { boundId } from '../bounds.js'
import { LiveQuery } from '../observable.js'
import { route } from '../rest/transport.js'
import type { BlockList } from '../types.js'
import type { ClientContext } from './context.js'

/**
 * The users whom this user has blocked.
 *
 * Subscribing gives the list as this device has stored it, and works offline. The other calls
 * reject while offline.
 */
export class Blocks extends LiveQuery<BlockList> {
  /** @internal */
  constructor(private readonly context: ClientContext) {
    super(context.source, { users: [], loading: true }, async () => ({
      users: await context.store.account.list('blocked'),
      loading: false,
    }))
  }

  /** Stops a user from writing to this user, adding them to groups and seeing their presence. */
  add(userId: string): Promise<void> {
    return this.#setBlocked(userId, true)
  }
  remove(userId: string): Promise<void> {
    return this.#setBlocked(userId, false)
  }

  /**
   * Fetches the ids of the blocked users from the cluster. This picks up the changes that were made
   * on the user's other devices.
   */
  async fetch(): Promise<string[]> {
    const before = await this.context.store.account.list('blocked')
    const users = await this.context.rest.read(route('get', '/v1/blocks'), ({ blocks }) =>
      blocks.map(({ userId }) => boundId(userId)),
    )
    // Store the response only if the stored list has not changed during the request. Otherwise the
    // response may predate a block or unblock that was stored meanwhile.
    await this.#updateBlocked((now) => (now.join(' ') === before.join(' ') ? users : now))
    return users
  }

  async #setBlocked(userId: string, isBlocked: boolean): Promise<void> {
    const path = { user: userId }
    if (isBlocked) await this.context.rest.call('put', '/v1/blocks/{user}', { path })
    else await this.context.rest.call('delete', '/v1/blocks/{user}', { path })
    await this.#updateBlocked((users) =>
      [...users.filter((other) => other !== userId), ...(isBlocked ? [userId] : [])].sort(),
    )
  }

  async #updateBlocked(modify: (users: string[]) => string[]): Promise<void> {
    await this.context.store.account.updateList('blocked', modify)
    this.context.changed()
  }
}
