// `client.account`: the signed-in user's password, privacy settings and devices.

import { pathSegment } from '../http.js'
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
    await this.context.rest.call('PUT', '/v1/users/me/password', { oldPassword, newPassword })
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
    await this.context.rest.call('DELETE', '/v1/users/me', { password, messages })
    await this.signOut()
  }

  settings(): Promise<Settings> {
    return this.context.rest.call('GET', '/v1/users/me/settings')
  }

  updateSettings(settings: Partial<Settings>): Promise<Settings> {
    return this.context.rest.call('PUT', '/v1/users/me/settings', settings)
  }

  /** Returns the user's sessions, one for each device. */
  devices(): Promise<Device[]> {
    return this.context.rest.devices()
  }

  /** Ends the session of another device. */
  async signOutDevice(deviceId: string): Promise<void> {
    await this.context.rest.call('DELETE', `/v1/sessions/${pathSegment('deviceId', deviceId)}`)
  }
}
