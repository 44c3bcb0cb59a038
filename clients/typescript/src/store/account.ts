// Stores the session, and what else belongs to the user's account instead of a conversation.

import { toHex } from '../ids.js'
import { adoptKeys } from '../keys/store.js'
import { markMigrated } from '../migration/store.js'
import { nonSecretRandomBytes } from '../runtime.js'
import type { MetaLists, RunTransaction, Session } from '../tables.js'
import type { Policies } from '../types.js'
import { adoptOutbox } from './outbox.js'

export class AccountStore {
  constructor(private readonly run: RunTransaction) {}

  session(): Promise<Session | undefined> {
    return this.run('read', (tx) => tx.meta.get('session'))
  }
  async resumeToken(): Promise<string> {
    return (await this.run('read', (tx) => tx.meta.get('resume'))) ?? ''
  }
  saveSession(session: Session): Promise<void> {
    return this.run('write', (tx) => tx.meta.put('session', session))
  }

  /**
   * Returns the installation id, a random id that lasts until the user signs out. It keeps the
   * user's other devices from impersonating this one.
   *
   * In every runtime that can hold encryption keys, the id comes from a secure random source.
   */
  installationId(): Promise<string> {
    return this.run('write', async (tx) => {
      const id = (await tx.meta.get('installation')) ?? toHex(nonSecretRandomBytes(16))
      await tx.meta.put('installation', id)
      return id
    })
  }

  /**
   * Starts a session. If the stored data belongs to the same user, it is kept and the new session
   * takes over the outbox. Another user's data is erased.
   */
  signIn(session: Session): Promise<void> {
    return this.run('durable', async (tx) => {
      const installation = await tx.meta.get('installation')
      if ((await tx.meta.get('owner')) === session.user) await adoptOutbox(tx)
      else {
        await tx.clear()
        await markMigrated(tx)
      }
      // A new session is a new device, and the cluster reports no list changes from before a device
      // existed. Clear the list's token, so that the list is loaded again. The new device also has
      // yet to join the encrypted conversations.
      const list = await tx.meta.get('list')
      if (list) await tx.meta.put('list', { ...list, token: '' })
      await adoptKeys(tx)
      if (installation) await tx.meta.put('installation', installation)
      await Promise.all([
        tx.meta.put('session', session),
        tx.meta.put('owner', session.user),
        tx.meta.delete('resume'),
        tx.meta.delete('encryptedScan'),
      ])
    })
  }

  /** Returns the user whose data is stored, signed in or not. */
  owner(): Promise<string | undefined> {
    return this.run('read', (tx) => tx.meta.get('owner'))
  }

  /** Removes an ended session, but keeps the data for the same user's next sign-in. */
  clearSession(): Promise<void> {
    return this.run('write', (tx) => tx.meta.delete('session'))
  }

  clear(): Promise<void> {
    return this.run('durable', (tx) => tx.clear())
  }

  policies(): Promise<Policies | undefined> {
    return this.run('read', (tx) => tx.meta.get('policies'))
  }
  /**
   * Stores the cluster's policies. The capabilities in each list entry depend on them, so a change
   * of the policies makes the stored entries out of date.
   */
  savePolicies(me: string, policies: Policies): Promise<void> {
    return this.run('write', async (tx) => {
      if ((await tx.meta.get('owner')) !== me) return
      const [old, list] = await Promise.all([tx.meta.get('policies'), tx.meta.get('list')])
      await tx.meta.put('policies', policies)
      if (old && list && JSON.stringify(old) !== JSON.stringify(policies))
        await tx.meta.put('list', { ...list, generation: list.generation + 1 })
    })
  }

  async list<Name extends keyof MetaLists>(name: Name): Promise<MetaLists[Name]> {
    return (await this.run('read', (tx) => tx.meta.get(name))) ?? []
  }

  /**
   * Updates one of the short lists in the table `meta`. Does nothing once the user's data has been
   * erased, so that a late response stores nothing.
   */
  updateList<Name extends keyof MetaLists>(
    name: Name,
    modify: (old: MetaLists[Name]) => MetaLists[Name],
  ): Promise<void> {
    return this.run('write', async (tx) => {
      if (await tx.meta.get('owner'))
        await tx.meta.put<keyof MetaLists>(name, modify((await tx.meta.get(name)) ?? []))
    })
  }
}
