// `client.account`: the signed-in user's password, privacy settings and devices.

import type { Device, Settings } from '../types.js'
import type { ClientContext } from './context.js'

/** The signed-in user's account. Its calls are not queued, and reject while offline. */
export class Account {
  /** @internal */
  constructor(
    private readonly context: ClientContext,
    private readonly signOut: () => Promise<void>,
  ) {}

  /**
   * Changes the password and ends the user's other sessions. Rejects with `wrong_credentials` if
   * `oldPassword` is wrong.
   */
  async changePassword(oldPassword: string, newPassword: string): Promise<void> {
    await this.context.rest.call('put', '/v1/users/me/password', {
      body: { oldPassword, newPassword },
    })
  }

  /**
   * Deletes the account for good, and then signs out. `password` is needed if the account has one.
   * With `messages: 'erase'`, the user's messages and files are deleted for everybody.
   */
  async delete({
    password,
    messages,
  }: {
    password?: string
    messages: 'keep' | 'erase'
  }): Promise<void> {
    await this.context.rest.call('delete', '/v1/users/me', { body: { password, messages } })
    await this.signOut()
  }

  settings(): Promise<Settings> {
    return this.context.rest.call('get', '/v1/users/me/settings')
  }

  updateSettings(settings: Partial<Settings>): Promise<Settings> {
    return this.context.rest.call('put', '/v1/users/me/settings', { body: settings })
  }

  /** Returns the user's sessions, one for each device. */
  async devices(): Promise<Device[]> {
    return (await this.context.rest.call('get', '/v1/sessions')).sessions
  }

  /** Ends the session of another device. */
  async signOutDevice(deviceId: string): Promise<void> {
    await this.context.rest.call('delete', '/v1/sessions/{device}', { path: { device: deviceId } })
  }
}
