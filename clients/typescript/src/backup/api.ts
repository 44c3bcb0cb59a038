// The REST routes of the key backup (docs/reference/rest-api.md).

import { base64Decode, base64Encode } from '@bufbuild/protobuf/wire'
import { invalidResponse, SynodError } from '../errors.js'
import type { BackupEntry } from '../keys/module-types.js'
import type { RestClient } from '../rest.js'

const PATH = '/v1/users/me/key-backup'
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
/** `data` is in base64. */
type JsonPage = Omit<EntryPage, 'entries'> & { entries: { id: string; data: string }[] }

/** What the key backup needs of the REST client. */
export type BackupRest = Pick<RestClient, 'call' | 'history'>

export class BackupApi {
  constructor(private readonly rest: BackupRest) {}

  /** Returns undefined if the user has no backup. */
  summary(): Promise<BackupSummary | undefined> {
    return this.rest.call<BackupSummary>('GET', PATH).catch(ignoreNotFound)
  }

  async create(keyId: string, replaces: string | undefined): Promise<void> {
    await this.rest.call('PUT', PATH, { keyId, replaces })
  }

  async delete(): Promise<void> {
    await this.rest.call('DELETE', PATH).catch(ignoreNotFound)
  }

  async update(keyId: string, entries: BackupEntry[], remove: string[]): Promise<void> {
    const put = entries.map(({ id, data }) => ({ id, data: base64Encode(data) }))
    await this.rest.call('PATCH', `${PATH}/entries`, { keyId, put, delete: remove })
  }

  /** Whether the user has a backup with this entry. */
  async has(id: string): Promise<boolean> {
    return (await this.entries(id, '', 1).catch(ignoreNotFound))?.entries[0]?.id === id
  }

  async entries(prefix: string, after: string, limit?: number): Promise<EntryPage> {
    const query = new URLSearchParams({
      prefix,
      ...(after && { after }),
      ...(limit && { limit: String(limit) }),
    })
    const page = await this.rest.call<JsonPage | null>('GET', `${PATH}/entries?${query}`)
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
function decodeEntry(entry: { id: string; data: string } | null): BackupEntry {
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
