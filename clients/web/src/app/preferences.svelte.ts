// The user's choices for this browser. All tabs share them, and they are erased with the user's messages.

import type { Client } from '@synod/sdk'

const DEFAULTS = {
  notify: false,
  notifyWithText: true,
  /** The prompt about the key backup that the user dismissed last. */
  dismissedPrompt: '',
  /** This browser created the backup, and the user has not confirmed saving its recovery key. */
  recoveryKeyUnsaved: false,
  /** The emoji that the user chose last, newest first. */
  recentEmoji: [] as string[],
  /** From 1 for light to 5 for dark; 0 for none. */
  skinTone: 0,
}
type Values = typeof DEFAULTS

export class Preferences {
  values = $state.raw<Values>(DEFAULTS)
  readonly #closed = new AbortController()

  constructor(
    private readonly client: Client,
    private readonly storageKey: string,
  ) {
    client.on('session', () => this.#load())
    addEventListener(
      'storage',
      ({ key }) => {
        if (key === this.storageKey) this.#load()
      },
      { signal: this.#closed.signal },
    )
    this.#load()
  }

  close(): void {
    this.#closed.abort()
  }

  set(values: Partial<Values>): void {
    this.values = { ...this.values, ...values }
    try {
      localStorage.setItem(
        this.storageKey,
        JSON.stringify({ user: this.client.lastUserId, values: this.values }),
      )
    } catch {
      // The storage is full or disabled, so the choice lasts until the page closes.
    }
  }

  #load(): void {
    this.values = DEFAULTS
    try {
      const stored = JSON.parse(localStorage.getItem(this.storageKey) ?? '{}')
      if (stored.user === this.client.lastUserId) this.values = { ...DEFAULTS, ...stored.values }
      else localStorage.removeItem(this.storageKey)
    } catch {
      // The stored preferences cannot be read, so the defaults apply.
    }
  }
}
