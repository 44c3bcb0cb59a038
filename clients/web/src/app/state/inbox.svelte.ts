// `chat.inbox`: the top of the conversation list, the outbox, and who is typing where.

import { SvelteMap } from 'svelte/reactivity'
import type { Client, ConversationList } from '@synod/sdk'

export class Inbox {
  /**
   * The most recent conversations. If `hasMore` is set, the user has older ones too, which must be
   * requested from the client.
   */
  recent = $state.raw<ConversationList>({
    conversations: [],
    pending: [],
    loading: true,
    hasMore: false,
  })
  /** The messages in the outbox. */
  readonly waiting = $derived(this.recent.pending)
  /** The user who is typing, by conversation. */
  readonly typing = new SvelteMap<string, string>()
  /** Resolves once the stored conversations have been read. */
  readonly ready: Promise<void>

  constructor(client: Client) {
    this.ready = new Promise((resolve) =>
      client.conversations.subscribe((list) => {
        this.recent = list
        resolve()
      }),
    )
    client.on('typing', ({ conversation, user, typing }) => {
      if (typing) this.typing.set(conversation, user)
      else if (this.typing.get(conversation) === user) this.typing.delete(conversation)
    })
  }
}
