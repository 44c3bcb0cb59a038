// The cache of small files, which keeps them available offline.

import { CACHED_FILE_BYTES_MAX } from '../records.js'
import { cacheKey, type RunTransaction, type Tables } from '../tables.js'

/** Capacity of the offline file cache; the oldest file is evicted first. */
const FILES_MAX = 200

export class FileCache {
  constructor(
    private readonly run: RunTransaction,
    private readonly isEnabled: boolean,
  ) {}

  async get(uri: string): Promise<Blob | undefined> {
    return (await this.run('read', (tx) => tx.files.get(cacheKey(uri))))?.blob
  }

  put(uri: string, blob: Blob, at: number): Promise<void> {
    return this.run('write', async (tx) => {
      if (this.isEnabled && (await tx.meta.get('owner'))) await cacheFile(tx, uri, blob, at)
    })
  }

  /**
   * Records an uploaded attachment's URI and, if the file is small, moves its bytes to the file
   * cache.
   */
  finishUpload(id: string, at: number, uri: string): Promise<void> {
    return this.run('durable', async (tx) => {
      const message = await tx.outbox.get(id)
      const file = message?.files[at]
      if (!message || !file) return
      const { blob, upload: _, ...metadata } = file
      if (blob && blob.size <= CACHED_FILE_BYTES_MAX && this.isEnabled)
        await cacheFile(tx, uri, blob, message.at)
      message.files[at] = { ...metadata, uri }
      await tx.outbox.put(message)
    })
  }
}

async function cacheFile(tx: Tables, uri: string, blob: Blob, at: number): Promise<void> {
  await tx.files.put({ uri: cacheKey(uri), blob, at })
  for (const old of (await tx.files.getAll()).sort((a, b) => b.at - a.at).slice(FILES_MAX))
    await tx.files.delete(old.uri)
}
