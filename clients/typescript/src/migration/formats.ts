// The stored forms of earlier releases, and the rows that track their conversion.

import type { ConversationId, Peer } from '../ids.js'

/** The rows of the table `meta` that hold old data, or say what has been converted. */
export interface MigrationMeta {
  /** Set by version 0.1 once it had stored the whole conversation list. */
  listSynced: boolean
  /** Whether the conversations that version 0.1 stored have been added to the table `listIndex`. */
  listIndexed: boolean
  /** Whether the rows of version 0.2 have been removed from the tables `keys` and `contacts`. */
  keysConverted: boolean
  /**
   * The contents of the `keys` and `contacts` rows of version 0.2, kept until the encryption module
   * has imported them.
   */
  oldKeys: OldKeys
  /** Only version 0.2 wrote this row. */
  approval: unknown
}

/** The methods of the encryption module that import `OldKeys`. */
export interface ImportMethods {
  importTrust(old: OldTrust): void
  importConversation(id: ConversationId, old: OldConversation): void
}

/**
 * The prefix of the key backup's entries in which version 0.1 kept verifications. They are only
 * read, never written.
 */
export const OLD_CONTACT_PREFIX = 'v/'

/** Keys are in hexadecimal. */
export interface OldDevice {
  user: string
  device: string
  key: string
}

export interface OldTrust {
  signer: { seed: Uint8Array; public: Uint8Array } | undefined
  contacts: {
    user: string
    publicKey: Uint8Array
    privateKey: Uint8Array
    changedAt: number
    outdated: boolean
  }[]
  approved: OldDevice[]
  warnings: OldDevice[]
}

export interface OldConversation {
  peer: Peer | undefined
  encryptedFrom: number
  processedSeq: number
  knownKeys: string[]
}

export interface OldKeys {
  trust: OldTrust
  conversations: [ConversationId, OldConversation][]
}
