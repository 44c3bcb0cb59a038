// The user's requests to turn encryption on. They wait in the store until the encryption module has
// received them (see `KeyStore.requests`).

import { localProblem, SynodError, type Problem } from '../errors.js'
import { generateId, type ConversationId, type Peer } from '../ids.js'
import type { EncryptionRequest } from '../keys/store.js'
import { newConversation } from '../records.js'
import type { RunTransaction, StoreUpdate, Tables } from '../tables.js'
import { updateConversation } from './conversations.js'
import { applyFailed, readOutbox, renumberOutbox } from './outbox.js'

const NO_OUTCOME = { encryptionStalled: false, encryptionRefused: undefined }
const ALREADY_ENCRYPTED = localProblem(
  'conflict',
  'This conversation is encrypted, which cannot be undone.',
)

export class EncryptionRequests {
  constructor(private readonly run: RunTransaction) {}

  /**
   * Marks a conversation for encryption, so that nothing queued from now on is sent as plaintext.
   * Returns true if it was not marked before.
   */
  add(id: ConversationId, peer: Peer): Promise<boolean> {
    return this.run('durable', async (tx) => {
      const old = await tx.conversations.get(id)
      await requestEncryption(tx, id, peer)
      return !old?.encrypted && !old?.encryptionRequested
    })
  }

  /**
   * Withdraws a request for encryption. The messages that were waiting for encryption fail with
   * `problem`. Throws if the conversation has already been encrypted.
   */
  cancel(id: ConversationId, problem: Problem): Promise<StoreUpdate[]> {
    return this.run('durable', async (tx) => {
      const [row, keys] = await Promise.all([tx.conversations.get(id), tx.keys.get(id)])
      if (row?.encrypted || keys?.state === 'outside' || keys?.state === 'joined')
        throw new SynodError(ALREADY_ENCRYPTED)
      if (!row?.encryptionRequested) return []
      const unsent = (await readOutbox(tx)).messages.filter(
        ({ conversation, tried, failed }) => conversation === id && !tried && !failed,
      )
      for (const message of unsent)
        await applyFailed(tx, { type: 'failed', id: message.id, problem })
      const first = unsent.find(({ order }) => order > 0)
      if (first) await renumberOutbox(tx, id, first.order)
      await updateConversation(tx, id, (old) => ({
        ...old,
        ...NO_OUTCOME,
        encryptionRequested: false,
        endedEncryptionRequests: (old.endedEncryptionRequests ?? 0) + 1,
      }))
      await putEncryptionRequest(tx, { id, peer: row.peer, isCancelled: true })
      return tx.updates
    })
  }
}

export async function requestEncryption(tx: Tables, id: ConversationId, peer: Peer): Promise<void> {
  const row = (await tx.conversations.get(id)) ?? newConversation(id, peer)
  await tx.conversations.put({ ...row, ...NO_OUTCOME, encryptionRequested: true })
  await putEncryptionRequest(tx, { id, peer })
}

async function putEncryptionRequest(tx: Tables, request: EncryptionRequest): Promise<void> {
  const requests = (await tx.meta.get('encryptionRequests')) ?? []
  await tx.meta.put('encryptionRequests', [
    ...requests.filter(({ id }) => id !== request.id),
    { ...request, attempt: generateId() },
  ])
}
