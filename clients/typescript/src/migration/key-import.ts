// Hands the row `oldKeys`, which keys.ts has written, to the encryption module. That cannot happen
// when the store opens, because the module is loaded later, and only by the leader tab.

import type { ConversationId } from '../ids.js'
import type { Caller } from '../keys/module-types.js'
import type { Tables } from '../tables.js'
import type { ImportMethods, OldKeys } from './formats.js'

export function readOldKeys(tx: Tables): Promise<OldKeys | undefined> {
  return tx.meta.get('oldKeys')
}

/** `use` must load the secrets of a conversation into the module. */
export async function importOldKeys(
  { trust, conversations }: OldKeys,
  call: Caller<ImportMethods>,
  use: (id: ConversationId) => Promise<void>,
): Promise<void> {
  await call('importTrust', trust)
  for (const [id, conversation] of conversations) {
    await use(id)
    await call('importConversation', id, conversation)
  }
}

/** Call this in the transaction that stores the secrets which the import has created. */
export function deleteOldKeys(tx: Tables): Promise<void> {
  return tx.meta.delete('oldKeys')
}

/** Keeps a new device from importing the signature key of the previous one. */
export async function deleteOldSigner(tx: Tables): Promise<void> {
  const old = await readOldKeys(tx)
  if (old) await tx.meta.put('oldKeys', { ...old, trust: { ...old.trust, signer: undefined } })
}
