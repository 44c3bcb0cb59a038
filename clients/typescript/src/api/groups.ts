// `client.groups`: groups and channels, and their members.

import { memberBatches, pathSegment } from '../http.js'
import { group, type Peer } from '../ids.js'
import { checkAvatar, type Profiles } from '../profiles/profiles.js'
import { newConversation, type Conversation, type CustomData } from '../records.js'
import type { BanPage, Group, MemberPage, Role } from '../types.js'
import type { ClientContext } from './context.js'

/** Creates and manages groups and channels. A `groupId` is the `name` of the group's peer. The calls reject while offline. */
export class Groups {
  /** @internal */
  constructor(
    private readonly context: ClientContext,
    private readonly profiles: Profiles,
  ) {}

  /** Creates a group that this user owns. The `name` of the result is the group's id. */
  create(name: string, members: string[], { custom }: { custom?: CustomData } = {}): Promise<Peer> {
    return this.#create('group', name, members, { custom })
  }

  /**
   * Creates a channel that this user owns, with up to 1,000 other members; `addMembers` adds more.
   * Only its owners and admins post, unless `posting` is `members`. The calls for groups also apply to channels.
   */
  createChannel(
    name: string,
    members: string[] = [],
    { custom, posting }: { custom?: CustomData; posting?: Group['posting'] } = {},
  ): Promise<Peer> {
    return this.#create('channel', name, members, { custom, posting })
  }

  /** Fetches a group, and updates its conversation's `role` and `capabilities`, and a channel's `memberCount`. */
  async get(groupId: string): Promise<Group> {
    const id = this.context.conversationId(group(groupId))
    const row = await this.context.store.conversations.get(id)
    const found = await this.context.rest.people.group(groupId)
    await this.context.store.conversations.saveRole(id, found, row?.changes ?? 0)
    if (found.kind === 'channel')
      await this.context.store.conversations.update(id, { memberCount: found.memberCount })
    this.context.changed()
    return found
  }

  async rename(groupId: string, name: string): Promise<void> {
    await this.context.rest.call('patch', '/v1/groups/{group}', {
      path: { group: groupId },
      body: { name },
    })
  }

  /**
   * Returns the image of a conversation's `avatar`, or undefined if it has none. Each version is
   * downloaded once, and stored.
   */
  async avatar({ peer, avatar }: Pick<Conversation, 'peer' | 'avatar'>): Promise<Blob | undefined> {
    if (!avatar) return undefined
    const key = `/v1/groups/${pathSegment('groupId', peer.name)}/avatar/${avatar}`
    const stored = await this.context.store.files.get(key)
    if (stored) return stored
    const image = await this.profiles.download({ group: peer.name })
    await this.context.store.files.put(key, image, Date.now())
    return image
  }

  /**
   * Sets a group's picture to a PNG, JPEG or WebP image of at most `AVATAR_BYTES_MAX`; `null`
   * removes it. Needs the capability `update`.
   */
  async setAvatar(groupId: string, image: Blob | null): Promise<void> {
    checkAvatar(image)
    await this.context.rest.files.setAvatar(image, { group: groupId })
    // Update the group's entry in the conversation list, and ignore a failure. The avatar has been
    // changed regardless, and the entry is also updated when the node announces the change.
    await this.context.entries.refetch(this.context.conversationId(group(groupId))).catch(() => {})
  }

  /**
   * Adds users to a group, in requests of up to 1,000 users each. If the call rejects, the requests
   * before the failed one have taken effect. It is safe to repeat the call.
   */
  async addMembers(groupId: string, members: string[]): Promise<void> {
    for (const batch of memberBatches(members))
      await this.context.rest.call('post', '/v1/groups/{group}/members', {
        path: { group: groupId },
        body: { members: batch },
      })
    await this.#refreshMemberCount(groupId)
  }

  async removeMember(groupId: string, userId: string): Promise<void> {
    await this.context.rest.call('delete', '/v1/groups/{group}/members/{user}', {
      path: { group: groupId, user: userId },
    })
    if (userId !== this.context.source.userId) await this.#refreshMemberCount(groupId)
  }

  /** Returns up to `limit` members (100 by default, at most 1,000) after the user `after`. In a channel this needs an owner or admin. */
  async listMembers(groupId: string, page: PageOptions = {}): Promise<MemberPage> {
    return this.context.rest.call('get', '/v1/groups/{group}/members', {
      path: { group: groupId },
      query: pageQuery(page),
    })
  }

  async setRole(groupId: string, userId: string, role: Role): Promise<void> {
    await this.context.rest.call('put', '/v1/groups/{group}/members/{user}', {
      path: { group: groupId, user: userId },
      body: { role },
    })
  }

  /** Removes a user from a group, if they are a member, and keeps them out. Needs an owner or admin. */
  async ban(groupId: string, userId: string): Promise<void> {
    await this.context.rest.call('put', '/v1/groups/{group}/bans/{user}', {
      path: { group: groupId, user: userId },
    })
    await this.#refreshMemberCount(groupId)
  }

  /** Lifts a ban. The user does not become a member again. */
  async unban(groupId: string, userId: string): Promise<void> {
    await this.context.rest.call('delete', '/v1/groups/{group}/bans/{user}', {
      path: { group: groupId, user: userId },
    })
  }

  /** Returns up to `limit` banned users (at most 100) after the user `after`. */
  async listBans(groupId: string, page: PageOptions = {}): Promise<BanPage> {
    const { bans, next } = await this.context.rest.call('get', '/v1/groups/{group}/bans', {
      path: { group: groupId },
      query: pageQuery(page),
    })
    return { users: bans.map(({ userId }) => userId), next }
  }

  async leave(groupId: string): Promise<void> {
    await this.removeMember(groupId, this.context.requireUser())
    await this.#markLeft(groupId)
  }

  /** Deletes a group and its messages for all members. Needs an owner. */
  async delete(groupId: string): Promise<void> {
    await this.context.rest.call('delete', '/v1/groups/{group}', { path: { group: groupId } })
    await this.#markLeft(groupId)
  }

  async #create(
    kind: Group['kind'],
    name: string,
    members: string[],
    { custom, posting }: { custom: CustomData | undefined; posting?: Group['posting'] },
  ): Promise<Peer> {
    const { groupId, conversationId } = await this.context.rest.people.createGroup({
      kind,
      name,
      members,
      custom,
      posting,
    })
    const peer = group(groupId)
    const memberCount = members.length + 1
    await this.context.store.conversations.addGroup({
      ...newConversation(conversationId, peer),
      kind,
      title: name,
      memberCount,
      at: Date.now(),
    })
    await this.context.store.conversations.saveRole(
      conversationId,
      { role: 'owner', name, memberCount, posting },
      0,
    )
    this.context.tabs.outboxChanged()
    return peer
  }

  async #markLeft(groupId: string): Promise<void> {
    await this.context.store.conversations.update(this.context.conversationId(group(groupId)), {
      left: true,
      role: undefined,
      roleAsOf: undefined,
    })
    this.context.tabs.outboxChanged()
  }

  /**
   * Fetches a channel's list entry again to update its member count, because no frame reports
   * changes to a channel's members. If this fetch fails, the next fetch of the entry corrects the
   * count.
   */
  async #refreshMemberCount(groupId: string): Promise<void> {
    const id = this.context.conversationId(group(groupId))
    if ((await this.context.store.conversations.get(id))?.kind === 'channel')
      await this.context.entries.refetch(id).catch(() => {})
  }
}

interface PageOptions {
  after?: string | null | undefined
  limit?: number
}

function pageQuery({ after, limit }: PageOptions) {
  return { after: after || undefined, limit }
}
