// `chat.access`: decides which actions and features the interface offers.
//
// That depends on the cluster's policies, on the user's capabilities in a conversation, on whom the
// user has blocked, and on what the application has switched off.

import { can, type Capability, type Client, type Conversation, type Policies } from '@synod/sdk'
import type { Feature } from '../features'
import type { Host } from '../host'

/** Returns the other user of a direct conversation, or of a managed group of two. */
export function counterpartOf({ peer, managed, otherMembers }: Conversation): string | undefined {
  if (peer.kind === 'direct') return peer.name
  return managed && otherMembers?.length === 1 ? otherMembers[0] : undefined
}

export class Access {
  /** The ids of the blocked users. */
  blocked = $state.raw<string[]>([])
  /** The cluster's policies. Until they have been fetched, these are the default policies. */
  policies: Policies

  constructor(
    private readonly client: Client,
    private readonly host: Host,
  ) {
    this.policies = $state.raw(client.policies.getSnapshot())
    client.policies.subscribe((policies) => (this.policies = policies))
    client.blocks.subscribe(({ users }) => (this.blocked = users))
    client.on('connection', ({ status }) => status === 'online' && this.refreshBlocked())
    if (client.connection.getSnapshot().status === 'online') this.refreshBlocked()
  }

  /**
   * Returns whether a part of the interface is shown, which it is unless the application has
   * switched it off. Reactive.
   */
  shows(feature: Feature): boolean {
    return !this.host.hidden?.includes(feature)
  }

  /**
   * Returns whether to offer an action to the user. That requires that the cluster allows the
   * action, and that the application has not turned it off. Reactive.
   */
  can(conversation: Conversation, action: Capability & Feature): boolean {
    const { startEncryption, setRetention } = this.policies
    // A conversation's capabilities normally reflect the cluster's policies. But a conversation
    // that does not exist yet has no entry in the conversation list to take them from, so check the
    // policies directly.
    if (action === 'encrypt' && startEncryption !== 'anyone') return false
    if (action === 'retention' && setRetention !== 'anyone') return false
    return this.shows(action) && can(conversation, action)
  }

  /** Returns whether the conversation has a composer. Reactive. */
  canWrite(conversation: Conversation): boolean {
    return this.can(conversation, 'post') && !this.hasBlocked(conversation)
  }

  /** Returns whether the user has blocked the one person on the other side. Reactive. */
  hasBlocked(conversation: Conversation): boolean {
    return this.blocked.includes(counterpartOf(conversation) ?? '')
  }

  /**
   * Fetches the blocked users, to pick up blocks that were made on the user's other devices. If
   * that fails, the stored list stays in use.
   */
  refreshBlocked(): void {
    this.client.blocks.fetch().catch(() => {})
  }
}
