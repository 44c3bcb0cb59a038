// `chat.connection`: whether the chat is connected, and when to tell the user that it is not.

import type { Client, ConnectionState } from '@synod/sdk'

/** Shorter disconnections are not shown. */
const OFFLINE_DELAY_MS = 2_500

export class Connection {
  state = $state.raw<ConnectionState>({ status: 'connecting' })
  /** Disconnected for long enough to show it. */
  showOffline = $state(false)
  readonly online = $derived(this.state.status === 'online')
  readonly suspended = $derived(this.state.error?.code === 'suspended')
  /** Nodes answer, but none of them can serve requests. */
  readonly isUnavailable = $derived(
    this.state.error?.code === 'unavailable' && (this.showOffline || this.online),
  )
  #offlineTimer: ReturnType<typeof setTimeout> | undefined

  constructor(client: Client) {
    client.on('connection', (state) => this.#update(state))
    this.#update(client.connection.getSnapshot())
  }

  close(): void {
    clearTimeout(this.#offlineTimer)
  }

  #update(state: ConnectionState): void {
    this.state = state
    if (state.status === 'online') {
      clearTimeout(this.#offlineTimer)
      this.#offlineTimer = undefined
      this.showOffline = false
    } else {
      // Further failed attempts do not restart the timer.
      this.#offlineTimer ??= setTimeout(() => (this.showOffline = true), OFFLINE_DELAY_MS)
    }
  }
}
