// The app's reactive view model: the client's observables and events as Svelte state. Components get
// it as `chat`. It has one field for each subject, most of which are in the directory state/.

import type { Client, Conversation, Peer } from '@synod/sdk'
import { Backup } from './encryption/backup.svelte'
import type { Host } from './host'
import type { Notifications } from './notifications/notifications.svelte'
import { People } from './people/people.svelte'
import { PresenceWatcher } from './people/presence.svelte'
import { Preferences } from './preferences.svelte'
import { Access } from './state/access.svelte'
import { Connection } from './state/connection.svelte'
import { CurrentConversation } from './state/current.svelte'
import { Inbox } from './state/inbox.svelte'
import { Notices } from './state/notices.svelte'
import { Titles } from './state/titles'

export class Chat {
  /** The signed-in user; empty for none. */
  me = $state('')
  /** While nobody is signed in, the user whose data is still stored. */
  owner = $state('')
  accountDeleted = $state(false)
  /** The token of the invitation link that the page was opened with. */
  invitation = $state('')
  /** The open dialog. This covers only the dialogs that do not belong to a conversation. */
  dialog = $state<'new' | 'settings' | 'switcher' | 'shortcuts'>()

  readonly connection: Connection
  readonly inbox: Inbox
  readonly current: CurrentConversation
  readonly access: Access
  readonly titles: Titles
  readonly notices: Notices
  readonly people: People
  readonly presence: PresenceWatcher
  readonly preferences: Preferences
  readonly backup: Backup
  /** Only the standalone page has notifications, because they need a service worker. */
  notifications: Notifications | undefined

  constructor(
    readonly client: Client,
    readonly host: Host,
  ) {
    this.people = new People(client, { showsIds: host.kind === 'page' })
    this.presence = new PresenceWatcher(client)
    this.preferences = new Preferences(client, host.preferencesKey)
    this.backup = new Backup(client, this.preferences)
    this.connection = new Connection(client)
    this.inbox = new Inbox(client)
    this.current = new CurrentConversation(this)
    this.access = new Access(client, host)
    this.titles = new Titles(this.people, host)
    this.notices = new Notices(this)
    client.on('session', () => this.#onSession())
    this.#onSession()
  }

  /** Releases the client, and every listener and timer. */
  async close(): Promise<void> {
    this.current.close()
    this.preferences.close()
    await this.client.close()
    this.people.releaseAvatars()
    this.connection.close()
    this.notices.close()
  }

  /** Returns a user's display name, or the id until the name is known. Reactive. */
  nameOf(userId: string): string {
    return this.people.nameOf(userId)
  }

  /** See `People.labelOf`. Reactive. */
  labelOf(userId: string): string {
    return this.people.labelOf(userId)
  }

  /**
   * Asks the host to open the conversation with `peer`, or to show none if `peer` is undefined.
   * With `replace`, this replaces the current entry of the host's navigation history.
   */
  show(peer: Peer | undefined, { replace = false } = {}): void {
    this.host.navigate(peer, { replace })
  }

  /**
   * Marks a conversation as unread. If the conversation is open, this closes it, because reading it
   * would remove the mark.
   */
  markUnread({ id, peer }: Conversation): void {
    if (this.current.conversation?.id === id) this.show(undefined)
    this.notices.watch(this.client.inbox.markUnread(peer))
  }

  #onSession(): void {
    this.me = this.client.userId ?? ''
    if (this.me) this.accountDeleted = false
    this.owner = this.me ? '' : (this.client.lastUserId ?? '')
    this.dialog = undefined
    this.current.threadDrafts.clear()
    this.current.select(this.current.selected)
  }
}
