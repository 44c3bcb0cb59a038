// The REST routes of the key backup (docs/reference/rest-api.md).

import { base64Decode, base64Encode } from '@bufbuild/protobuf/wire'
import { invalidResponse, SynodError } from '../errors.js'
import type { BackupEntry } from '../keys/module-types.js'
import type { Requests } from '../rest/requests.js'
import type { Schemas } from '../routes.js'

/** The cluster's limit on the number of entries in one request or page. */
export const BATCH_ENTRIES_MAX = 500

export interface BackupSummary {
  keyId: string
  entries: number
}
export interface EntryPage {
  keyId: string
  entries: BackupEntry[]
  next: string | null
}

export class BackupApi {
  constructor(private readonly rest: Pick<Requests, 'call'>) {}

  /** Returns undefined if the user has no backup. */
  summary(): Promise<BackupSummary | undefined> {
    return this.rest.call('get', '/v1/users/me/key-backup').catch(ignoreNotFound)
  }

  async create(keyId: string, replaces: string | undefined): Promise<void> {
    await this.rest.call('put', '/v1/users/me/key-backup', { body: { keyId, replaces } })
  }

  async delete(): Promise<void> {
    await this.rest.call('delete', '/v1/users/me/key-backup').catch(ignoreNotFound)
  }

  async update(keyId: string, entries: BackupEntry[], remove: string[]): Promise<void> {
    const put = entries.map(({ id, data }) => ({ id, data: base64Encode(data) }))
    await this.rest.call('patch', '/v1/users/me/key-backup/entries', {
      body: { keyId, put, delete: remove },
    })
  }

  /** Whether the user has a backup with this entry. */
  async has(id: string): Promise<boolean> {
    return (await this.entries(id, '', 1).catch(ignoreNotFound))?.entries[0]?.id === id
  }

  async entries(prefix: string, after: string, limit?: number): Promise<EntryPage> {
    const page = await this.rest.call('get', '/v1/users/me/key-backup/entries', {
      query: { prefix, after: after || undefined, limit },
    })
    // Reject a page with too many entries, because each entry costs this device a decryption and a
    // write.
    if (!Array.isArray(page?.entries) || page.entries.length > BATCH_ENTRIES_MAX)
      throw invalidResponse()
    return { ...page, entries: page.entries.map(decodeEntry) }
  }
}

/**
 * Decodes an entry's base64 data. If a node has sent malformed data, the entry becomes empty and so
 * counts as damaged.
 */
function decodeEntry(entry: Schemas['KeyBackupEntry'] | null): BackupEntry {
  const id = String(entry?.id)
  try {
    return { id, data: base64Decode(entry!.data) }
  } catch {
    return { id, data: new Uint8Array() }
  }
}

function ignoreNotFound(error: unknown): undefined {
  if (!(error instanceof SynodError) || error.code !== 'not_found') throw error
}
