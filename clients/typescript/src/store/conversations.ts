// Reads and updates single conversations, and their drafts.

import type { ConversationId, Peer } from '../ids.js'
import {
  newConversation,
  withKind,
  withListed,
  withRole,
  type Conversation,
  type OutgoingFile,
} from '../records.js'
import { draftKey, type RunTransaction, type Tables } from '../tables.js'
import type { Group } from '../types.js'

export class ConversationStore {
  constructor(private readonly run: RunTransaction) {}

  /**
   * Reads every stored conversation. This is costly, so code that runs often uses the index of
   * conversations instead.
   */
  all(): Promise<Conversation[]> {
    return this.run('read', (tx) => tx.conversations.getAll())
  }
  get(id: ConversationId): Promise<Conversation | undefined> {
    return this.run('read', (tx) => tx.conversations.get(id))
  }

  /** Returns those of the conversations that are stored. */
  async some(ids: Iterable<ConversationId>): Promise<Conversation[]> {
    const unique = [...new Set(ids)]
    if (unique.length === 0) return []
    const rows = await this.run('read', (tx) => Promise.all(unique.map(tx.conversations.get)))
    return rows.filter((row) => row !== undefined)
  }

  /**
   * @internal Records locally what this device did to a conversation, before the cluster's list
   * shows it.
   */
  update(
    id: ConversationId,
    fields: Pick<Partial<Conversation>, 'left' | 'memberCount' | 'retention' | 'role' | 'roleAsOf'>,
  ): Promise<void> {
    return this.run('write', (tx) => updateConversation(tx, id, (old) => ({ ...old, ...fields })))
  }

  /** Records a group that this device created, before the cluster's list shows it. */
  addGroup(row: Conversation): Promise<void> {
    return this.run('write', async (tx) =>
      tx.conversations.put(withListed((await tx.conversations.get(row.id)) ?? row, row)),
    )
  }

  /**
   * Records this user's role, which was fetched after the change numbered `asOf`, unless a newer
   * role is already known.
   */
  saveRole(
    id: ConversationId,
    {
      role,
      name,
      memberCount,
      posting,
      capabilities,
    }: Pick<Group, 'role' | 'name' | 'memberCount' | 'posting' | 'capabilities'>,
    asOf: number,
  ): Promise<void> {
    return this.run('write', (tx) =>
      updateConversation(tx, id, (stored) => {
        const old = withKind(stored, stored.kind, posting)
        if (asOf < (old.roleAsOf ?? 0)) return old
        // If the channel's list entry has not arrived yet, the channel is only known from its head,
        // which has no title or member count. In that case, fill those in too.
        return {
          ...withRole(old, role, asOf, capabilities),
          ...(!old.listed && { title: name || old.title, memberCount }),
        }
      }),
    )
  }

  /** Replaces those parts of a draft that are given. */
  saveDraft(
    id: ConversationId,
    peer: Peer,
    {
      text,
      replyTo,
      files,
    }: {
      text?: string | undefined
      replyTo?: number | undefined
      files?: OutgoingFile[] | undefined
    },
  ): Promise<void> {
    return this.run('write', async (tx) => {
      const old = (await tx.conversations.get(id)) ?? newConversation(id, peer)
      if (files?.length) await tx.meta.put(draftKey(id), files)
      else if (files && old.draftFiles) await tx.meta.delete(draftKey(id))
      const row = {
        ...old,
        draft: text ?? old.draft,
        draftReplyTo: (replyTo ?? old.draftReplyTo) || undefined,
        draftFiles: (files?.length ?? old.draftFiles) || undefined,
      }
      const fields = ['draft', 'draftReplyTo', 'draftFiles'] as const
      if (fields.some((field) => row[field] !== old[field])) await tx.conversations.put(row)
    })
  }

  draft(id: ConversationId): Promise<{ text: string; replyTo: number; files: OutgoingFile[] }> {
    return this.run('read', async (tx) => {
      const [row, files = []] = await Promise.all([
        tx.conversations.get(id),
        tx.meta.get(draftKey(id)),
      ])
      return { text: row?.draft ?? '', replyTo: row?.draftReplyTo ?? 0, files }
    })
  }
}

export async function updateConversation(
  tx: Tables,
  id: ConversationId,
  modify: (old: Conversation) => Conversation,
): Promise<void> {
  const row = await tx.conversations.get(id)
  if (row) await tx.conversations.put(modify(row))
}
