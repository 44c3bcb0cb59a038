// Marks every unread conversation as read, including those that the device has not stored.

import { SynodError } from '../errors.js'
import type { Conversation } from '../records.js'
import type { ListApi } from '../rest/list.js'

/**
 * The number of confirmations that are sent before each pause. They are sent a few at a time
 * because each one is a replicated write.
 */
const BATCH_SIZE = 10
const PAUSE_MS = 100
const PAGE_SIZE = 100
/** The refusal codes which mean that a conversation has disappeared since it was listed. */
const GONE_CODES = new Set(['no_such_conversation', 'not_a_member'])

export interface ReadMarker {
  readonly me: string
  readonly api: Pick<ListApi, 'page' | 'markRead'>
  /** Throws if `me` has signed out, or the client is closed. */
  checkActive(): void
  /**
   * Called when the cluster has stored that these conversations are read up to their `last` seq.
   * They may include conversations that are gone, or that the user has left.
   */
  onConfirmed(entries: Conversation[]): Promise<void>
  /**
   * Confirms the reads of encrypted conversations over the connection. Such a confirmation has to
   * report which messages were unreadable, so it waits for any messages that are not decrypted yet.
   */
  markEncrypted(entries: Conversation[]): Promise<void>
}

export async function markAllRead(marker: ReadMarker): Promise<void> {
  const { me, api } = marker
  const sleep = async (ms: number) => {
    await new Promise((resolve) => setTimeout(resolve, ms))
    marker.checkActive()
  }
  const withinRateLimit = async <T>(call: () => Promise<T>): Promise<T> => {
    for (;;) {
      try {
        return await call()
      } catch (error) {
        if (!(error instanceof SynodError) || error.code !== 'rate_limited') throw error
        await sleep(Math.max(PAUSE_MS, error.problem.retryAfter))
      }
    }
  }
  const confirm = ({ id, last }: Conversation) =>
    withinRateLimit(() => api.markRead(id, last)).catch((error: unknown) => {
      if (!(error instanceof SynodError) || !GONE_CODES.has(error.code)) throw error
    })

  for (let after: string | null = ''; after !== null;) {
    const query: { after: string } = { after }
    const { entries, next } = await withinRateLimit(() =>
      api.page({ ...query, filter: { unread: true }, limit: PAGE_SIZE }, me),
    )
    marker.checkActive()
    while (entries.length > 0) {
      const batch = entries.splice(0, BATCH_SIZE)
      const plain = batch.filter(({ encrypted }) => !encrypted)
      await Promise.all(plain.map(confirm))
      await marker.onConfirmed(plain)
      await marker.markEncrypted(batch.filter(({ encrypted }) => encrypted))
      await sleep(PAUSE_MS)
    }
    after = next
  }
}
