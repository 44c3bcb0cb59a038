// Executes the requests of end-to-end encryption: for key packages, members and a group's state.

import { BackupApi } from '../backup/api.js'
import { identityEntryId } from '../backup/queue.js'
import { localProblem, notInChannel, SynodError } from '../errors.js'
import type { Peer } from '../ids.js'
import type { DeviceListing, KeyRequest, KeyResponse, PublishedPackage } from '../keys/requests.js'
import type { PeopleApi } from './people.js'
import type { Requests } from './requests.js'
import { route } from './transport.js'

/** Problem codes that mean that a conversation is not encrypted, or has not been created yet. */
const NOT_ENCRYPTED_CODES = new Set(['not_encrypted', 'no_such_conversation'])

export class KeyApi {
  constructor(
    private readonly requests: Requests,
    private readonly people: PeopleApi,
  ) {}

  /** Executes a key request. Failures are returned as responses, not thrown. */
  async execute(request: KeyRequest, me: string): Promise<KeyResponse> {
    try {
      if (request.kind === 'groupInfo') return await this.#fetchGroupInfo(request.id)
      if (request.kind === 'roster') return await this.#fetchRoster(request, me)
      if (request.kind === 'devices')
        return await this.listDevices(request.user, request.needsIdentity)
      const bytes = request.package.slice()
      await this.requests.send(route('put', '/v1/sessions/current/key-package', { bytes }))
      return { kind: 'published' }
    } catch (error) {
      const isPermanent =
        error instanceof SynodError &&
        !error.problem.retryable &&
        error.problem.code !== 'unauthenticated'
      return { kind: isPermanent ? 'refused' : 'unavailable' }
    }
  }

  /**
   * Throws if this user may not enable encryption, or if no other member could decrypt. Without
   * this check, messages would wait in the outbox forever in those cases.
   */
  async checkCanEncrypt(id: string, peer: Peer, me: string): Promise<void> {
    const group = peer.kind === 'group' ? await this.people.group(peer.name) : undefined
    if (group?.kind === 'channel') throw notInChannel('end-to-end encryption')
    const members = group?.members ?? [{ userId: peer.name, role: 'member' }]
    if (group && !group.capabilities?.includes('encrypt'))
      throw new SynodError(
        localProblem('not_allowed', 'You may not turn on encryption in this group.'),
      )
    const response = await this.#fetchRoster(
      {
        kind: 'roster',
        id,
        peer,
        of: members.map((item) => item.userId).filter((user) => user !== me),
      },
      me,
    )
    if (response.kind === 'roster' && response.packages.length === 0)
      throw new SynodError(
        localProblem('no_reader', 'No other member has a device that supports encryption.'),
      )
  }

  async #fetchGroupInfo(id: string): Promise<KeyResponse> {
    try {
      const { epoch, groupInfo, handshakeHidden } = await this.requests.call(
        'get',
        '/v1/conversations/{conversation}/encryption',
        { path: { conversation: id } },
      )
      const isHandshakeHidden = handshakeHidden === true
      return { kind: 'encrypted', epoch, groupInfo: decodeBase64(groupInfo), isHandshakeHidden }
    } catch (error) {
      if (error instanceof SynodError && NOT_ENCRYPTED_CODES.has(error.problem.code))
        return { kind: 'notEncrypted' }
      throw error
    }
  }

  async #fetchRoster(
    { peer, of }: Extract<KeyRequest, { kind: 'roster' }>,
    me: string,
  ): Promise<KeyResponse> {
    if (!peer) return { kind: 'refused' }
    const members =
      peer.kind === 'direct'
        ? [...new Set([me, peer.name])]
        : (await this.people.group(peer.name)).members.map((item) => item.userId)
    const packages = await Promise.all(
      members.filter((user) => !of || of.includes(user)).map((user) => this.#keyPackages(user)),
    )
    return { kind: 'roster', members, packages: packages.flat() }
  }

  async #keyPackages(user: string): Promise<PublishedPackage[]> {
    const { keyPackages } = await this.requests.call('get', '/v1/users/{user}/key-packages', {
      path: { user },
    })
    return keyPackages.map((item) => ({
      user,
      device: String(item.deviceId),
      bytes: decodeBase64(item.keyPackage),
    }))
  }

  /**
   * Returns a user's key packages. If `needsIdentity` is set and the key backup has no identity for
   * the user, the result's `noBackupAt` is set to the current time.
   */
  async listDevices(user: string, needsIdentity: boolean): Promise<DeviceListing> {
    const packages = await this.#keyPackages(user)
    // Check whether the key backup has an identity for the user. If it does, that identity should
    // be restored with the recovery key. Creating a new one would force the user's contacts to
    // verify the user again.
    const isMissing =
      needsIdentity && !(await new BackupApi(this.requests).has(identityEntryId(user)))
    return { kind: 'devices', user, packages, noBackupAt: isMissing ? Date.now() : undefined }
  }
}

function decodeBase64(base64: string): Uint8Array {
  return Uint8Array.from(atob(base64), (letter) => letter.charCodeAt(0))
}
