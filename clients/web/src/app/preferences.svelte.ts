// The user's choices for this browser. All tabs share them, and they are erased with the user's messages.

import type { Client } from '@synod/sdk'

const STORAGE_KEY = 'synod preferences'
const DEFAULTS = {
  notify: false,
  notifyWithText: true,
  /** The prompt about the key backup that the user dismissed last. */
  dismissedPrompt: '',
  /** This browser created the backup, and the user has not confirmed saving its recovery key. */
  recoveryKeyUnsaved: false,
}
type Values = typeof DEFAULTS

export class Preferences {
  values = $state.raw<Values>(DEFAULTS)

  constructor(private readonly client: Client) {
    client.on('session', () => this.#load())
    addEventListener('storage', ({ key }) => {
      if (key === STORAGE_KEY) this.#load()
    })
    this.#load()
  }

  set(values: Partial<Values>): void {
    this.values = { ...this.values, ...values }
    try {
      localStorage.setItem(
        STORAGE_KEY,
        JSON.stringify({ user: this.client.lastUserId, values: this.values }),
      )
    } catch {
      // The storage is full or disabled, so the choice lasts until the page closes.
    }
  }

  #load(): void {
    this.values = DEFAULTS
    try {
      const stored = JSON.parse(localStorage.getItem(STORAGE_KEY) ?? '{}')
      if (stored.user === this.client.lastUserId) this.values = { ...DEFAULTS, ...stored.values }
      else localStorage.removeItem(STORAGE_KEY)
    } catch {
      // The defaults apply.
    }
  }
}
