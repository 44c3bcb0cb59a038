// The state of the key backup that the settings, the prompts and the sign-out dialog share.

import type { Client, KeyBackupStatus } from '@synod/sdk'
import { observe } from '../common/observe'
import type { Preferences } from '../preferences.svelte'

export class Backup {
  isDialogOpen = $state(false)
  /** A new recovery key. It stays in memory until the user confirms saving it, even if its dialog is closed. */
  recoveryKey = $state('')
  readonly #status: () => KeyBackupStatus

  constructor(
    private readonly client: Client,
    private readonly preferences: Preferences,
  ) {
    this.#status = observe(client.keyBackup)
    client.on('session', () => {
      this.isDialogOpen = false
      this.recoveryKey = ''
    })
  }

  get status(): KeyBackupStatus {
    return this.#status()
  }

  /**
   * Whether the backup is active but its recovery key may not have been saved, which would make the
   * backup useless.
   */
  get isKeyUnsaved(): boolean {
    return this.status.state === 'active' && this.preferences.values.recoveryKeyUnsaved
  }

  async create(how: 'create' | 'replace'): Promise<void> {
    const recoveryKey = await this.client.keyBackup[how]()
    this.preferences.set({ recoveryKeyUnsaved: true })
    await this.client.keyBackup.load()
    this.recoveryKey = recoveryKey
  }

  async unlock(recoveryKey: string): Promise<void> {
    await this.client.keyBackup.unlock(recoveryKey)
    this.confirmSaved()
  }

  confirmSaved(): void {
    this.recoveryKey = ''
    this.preferences.set({ recoveryKeyUnsaved: false })
  }
}
