// `chat.titles`: what conversations are called.

import type { Conversation } from '@synod/sdk'
import { formatList } from '../format'
import type { Host } from '../host'
import type { People } from '../people/people.svelte'

export class Titles {
  constructor(
    private readonly people: People,
    private readonly host: Host,
  ) {}

  /** Returns a conversation's title. Reactive. */
  of(conversation: Conversation): string {
    return this.chosen(conversation) ?? this.standard(conversation)
  }

  /** Returns the title that the application gives a conversation, if it does. Reactive. */
  chosen(conversation: Conversation): string | undefined {
    return this.host.titleOf?.(conversation)
  }

  /**
   * Returns the name of the group or of the other user. A small group without a name is called by
   * the names of its members. Reactive.
   */
  standard({ peer, title, unnamed, otherMembers }: Conversation): string {
    if (peer.kind === 'direct') return this.people.nameOf(peer.name)
    return (unnamed && this.#namesOf(otherMembers)) || title
  }

  /**
   * Returns the member names that distinguish a small managed group from others with the same
   * title. For example, a seller may have ten groups that are called "Road bike". Reactive.
   */
  membersBeside({ unnamed, managed, otherMembers }: Conversation): string {
    return managed && !unnamed ? this.#namesOf(otherMembers) : ''
  }

  /**
   * Returns the text that a search query is matched against to find this conversation. Reactive.
   */
  searchable(conversation: Conversation): string {
    const { kind, name } = conversation.peer
    const beside = kind === 'direct' ? `@${name}` : this.membersBeside(conversation)
    return `${this.of(conversation)} ${beside}`
  }

  #namesOf(users: string[] = []): string {
    return formatList(users.map((user) => this.people.nameOf(user)))
  }
}
