// Limits on MLS messages, checked in one pass over the bytes before ts-mls decodes them
// (docs/reference/end-to-end-encryption.md, Limits). Section numbers are those of RFC 9420.
// Nodes and the Rust client apply the same rules in proto/src/mls.rs: change both together.

import type { CommitBundle } from './mls.js'

export const HANDSHAKE_BYTES_MAX = 384 * 1024
const KEY_PACKAGE_BYTES_MAX = 2048
const TREE_DEPTH_MAX = 11
/** Leaves of a tree, blank ones included. No more devices fit in a handshake. */
export const LEAVES_MAX = 2 ** TREE_DEPTH_MAX
/** The largest group, and the devices of the largest encrypted one. */
export const ROSTER_MAX = { members: 1024, packages: 2560 }
/** Entries of a list of capabilities or extensions. */
const LIST_ENTRIES_MAX = 64
/** The group context is hashed once for each recipient of a commit. */
const CONTEXT_EXTENSIONS_BYTES_MAX = 256
/** An encrypted path secret, or the encrypted secrets of a new member. */
const SECRET_BYTES_MAX = 128
/** A public key, a hash or a group id. */
const KEY_BYTES_MAX = 32

const WIRE_FORMAT = {
  mls_public_message: 1,
  mls_private_message: 2,
  mls_welcome: 3,
  mls_group_info: 4,
  mls_key_package: 5,
}
const NODE = { leaf: 1, parent: 2 }
const LEAF_SOURCE = { keyPackage: 1, update: 2, commit: 3 }
const SENDER = { member: 1, newMember: 4 }
const CONTENT = { application: 1, commit: 3 }
const PROPOSAL = { add: 1, remove: 3, externalInit: 6 }
const PROPOSAL_BY_VALUE = 1
const BASIC_CREDENTIAL = 1
const RATCHET_TREE_EXTENSION = 2
const CAPABILITY_LISTS = 5

/** An MLS message is malformed or exceeds a limit. */
export class MlsLimitError extends Error {}

export function ensure(condition: boolean, rule: string): void {
  if (!condition) throw new MlsLimitError(`MLS data must ${rule}`)
}

class Reader {
  constructor(public rest: Uint8Array) {}

  take(length: number): Uint8Array {
    ensure(length <= this.rest.length, 'be complete')
    const taken = this.rest.subarray(0, length)
    this.rest = this.rest.subarray(length)
    return taken
  }

  integer(bytes: number): number {
    return this.take(bytes).reduce((sum, byte) => sum * 256 + byte, 0)
  }

  /** The presence flag of an optional value (2.1.1). */
  isPresent(): boolean {
    const flag = this.integer(1)
    ensure(flag <= 1, 'be well-formed')
    return flag === 1
  }

  /** A variable-length vector (2.1.2). */
  vector(bytesMax = HANDSHAKE_BYTES_MAX): Reader {
    const prefixBytes = 1 << ((this.rest[0] ?? 0) >> 6)
    ensure(prefixBytes <= 4, 'be well-formed')
    const length = this.integer(prefixBytes) % 2 ** (8 * prefixBytes - 2)
    ensure(length <= bytesMax, 'have no oversized field')
    return new Reader(this.take(length))
  }

  /** Reads the remaining bytes as at most `countMax` items. */
  each(countMax: number, read: (item: Reader) => void): void {
    for (let count = 0; this.rest.length > 0; count++) {
      ensure(count < countMax, 'have no oversized list')
      read(this)
    }
  }

  end(): void {
    ensure(this.rest.length === 0, 'have no trailing bytes')
  }
}

export function isOversized({ commit, welcome, groupInfo }: CommitBundle): boolean {
  return commit.length + welcome.length + groupInfo.length > HANDSHAKE_BYTES_MAX
}

/** Throws `MlsLimitError` unless a handshake is within the limits, as a node requires. */
export function checkHandshake(handshake: CommitBundle): void {
  ensure(!isOversized(handshake), 'fit in a handshake')
  checkMessage(handshake.groupInfo, 'mls_group_info')
  if (handshake.commit.length > 0) checkMessage(handshake.commit, 'mls_public_message')
  if (handshake.welcome.length > 0) checkMessage(handshake.welcome, 'mls_welcome')
}

/** Throws `MlsLimitError` unless `bytes` are one `MLSMessage` of this kind, within the limits. */
export function checkMessage(bytes: Uint8Array, kind: keyof typeof WIRE_FORMAT): void {
  ensure(
    bytes.length <= (kind === 'mls_key_package' ? KEY_PACKAGE_BYTES_MAX : HANDSHAKE_BYTES_MAX),
    'not exceed its size limit',
  )
  const reader = new Reader(bytes)
  reader.take(2) // version
  ensure(reader.integer(2) === WIRE_FORMAT[kind], `be of type ${kind}`)
  const bodies = {
    mls_public_message: commit,
    mls_private_message: applicationMessage,
    mls_welcome: welcome,
    mls_group_info: groupInfo,
    mls_key_package: keyPackage,
  }
  bodies[kind](reader)
  reader.end()
}

/** Like `checkMessage`, for the GroupInfo that was decrypted from a Welcome. */
export function checkWelcomeInfo(bytes: Uint8Array): void {
  const reader = new Reader(bytes)
  groupInfo(reader)
  reader.end()
}

function groupAndEpoch(reader: Reader): void {
  reader.vector(KEY_BYTES_MAX)
  ensure(Number.isSafeInteger(reader.integer(8)), 'have an epoch below 2^53')
}

/** Section 12.4.3. */
function groupInfo(reader: Reader): void {
  reader.take(4) // version, cipher_suite
  groupAndEpoch(reader)
  reader.vector(KEY_BYTES_MAX) // tree_hash
  reader.vector(KEY_BYTES_MAX) // confirmed_transcript_hash
  extensions(reader.vector(CONTEXT_EXTENSIONS_BYTES_MAX))
  extensions(reader.vector(), true)
  reader.vector(KEY_BYTES_MAX) // confirmation_tag
  reader.take(4) // signer
  reader.vector() // signature
}

/** A tree has leaves, which have extensions: a tree among those would nest without end. */
function extensions(list: Reader, allowsTree = false): void {
  list.each(LIST_ENTRIES_MAX, (extension) => {
    const type = extension.integer(2)
    const data = extension.vector()
    if (type !== RATCHET_TREE_EXTENSION) return
    ensure(allowsTree, 'have no ratchet tree besides that of the GroupInfo')
    allowsTree = false
    ratchetTree(data.vector())
    data.end()
  })
}

/** Section 12.4.3.3. */
function ratchetTree(nodes: Reader): void {
  const isMember: boolean[] = []
  const unmerged: number[] = []
  nodes.each(2 * LEAVES_MAX - 1, (node) => {
    const index = isMember.length
    const isLeaf = index % 2 === 0
    const isPresent = node.isPresent()
    isMember.push(isPresent && isLeaf)
    if (!isPresent) return
    ensure(
      node.integer(1) === (isLeaf ? NODE.leaf : NODE.parent),
      'have a tree whose leaves and parents alternate',
    )
    if (isLeaf) leafNode(node)
    else parentNode(node, index, unmerged)
  })
  ensure(isMember.at(-1) !== false, 'have a tree that ends with a leaf')
  ensure(
    unmerged.every((index) => isMember[index]),
    'list no blank leaf as unmerged',
  )
}

/** Section 7.1. Appends the node indexes of the unmerged leaves to `unmerged`. */
function parentNode(reader: Reader, index: number, unmerged: number[]): void {
  reader.vector(KEY_BYTES_MAX) // encryption_key
  reader.vector(KEY_BYTES_MAX) // parent_hash
  // The descendants of a node are its neighbours in the array, as far as its trailing one bits say.
  const reach = index & ~(index + 1)
  let lowest = index - reach
  reader.vector().each(LEAVES_MAX, (entry) => {
    const leaf = 2 * entry.integer(4)
    ensure(
      lowest <= leaf && leaf <= index + reach,
      'list only descendants as unmerged, in ascending order',
    )
    unmerged.push(leaf)
    lowest = leaf + 1
  })
}

/** Section 7.2. */
function leafNode(reader: Reader): void {
  const before = reader.rest.length
  reader.vector(KEY_BYTES_MAX) // encryption_key
  reader.vector(KEY_BYTES_MAX) // signature_key
  ensure(reader.integer(2) === BASIC_CREDENTIAL, 'have only basic credentials')
  reader.vector() // identity
  for (let list = 0; list < CAPABILITY_LISTS; list++)
    ensure(reader.vector(2 * LIST_ENTRIES_MAX).rest.length % 2 === 0, 'be well-formed')
  const source = reader.integer(1)
  if (source === LEAF_SOURCE.keyPackage)
    reader.take(16) // lifetime
  else if (source === LEAF_SOURCE.commit)
    reader.vector(KEY_BYTES_MAX) // parent_hash
  else ensure(source === LEAF_SOURCE.update, 'be well-formed')
  extensions(reader.vector())
  reader.vector() // signature
  ensure(
    before - reader.rest.length <= KEY_PACKAGE_BYTES_MAX,
    'have no leaf that is larger than a key package',
  )
}

/** Section 10. */
function keyPackage(reader: Reader): void {
  reader.take(4) // version, cipher_suite
  reader.vector(KEY_BYTES_MAX) // init_key
  leafNode(reader)
  extensions(reader.vector(KEY_PACKAGE_BYTES_MAX))
  reader.vector() // signature
}

function leafIndex(reader: Reader): void {
  ensure(reader.integer(4) < LEAVES_MAX, 'name no leaf beyond the largest tree')
}

/** Sections 6.2 and 12.4. */
function commit(reader: Reader): void {
  groupAndEpoch(reader)
  const sender = reader.integer(1)
  if (sender === SENDER.member) leafIndex(reader)
  else ensure(sender === SENDER.newMember, 'be from a member or a device that joins')
  reader.vector() // authenticated_data
  ensure(reader.integer(1) === CONTENT.commit, 'contain a Commit')
  reader.vector().each(2 * LEAVES_MAX, (item) => proposal(item, sender))
  if (reader.isPresent()) {
    leafNode(reader)
    reader.vector().each(TREE_DEPTH_MAX, (node) => {
      node.vector(KEY_BYTES_MAX) // encryption_key
      node.vector().each(LEAVES_MAX, hpkeCiphertext)
    })
  }
  reader.vector() // signature
  reader.vector(KEY_BYTES_MAX) // confirmation_tag
  if (sender === SENDER.member) reader.vector(KEY_BYTES_MAX) // membership_tag
}

/** Section 12.1. */
function proposal(reader: Reader, sender: number): void {
  ensure(reader.integer(1) === PROPOSAL_BY_VALUE, 'include its proposals by value')
  const type = reader.integer(2)
  if (type === PROPOSAL.remove) leafIndex(reader)
  else if (type === PROPOSAL.add && sender === SENDER.member) keyPackage(reader)
  else if (type === PROPOSAL.externalInit && sender === SENDER.newMember)
    reader.vector(KEY_BYTES_MAX)
  else ensure(false, 'only add devices, remove devices or join')
}

function hpkeCiphertext(reader: Reader): void {
  reader.vector(KEY_BYTES_MAX) // kem_output
  reader.vector(SECRET_BYTES_MAX)
}

/** Section 12.4.3.1. */
function welcome(reader: Reader): void {
  reader.take(2) // cipher_suite
  reader.vector().each(LEAVES_MAX, (secrets) => {
    secrets.vector(KEY_BYTES_MAX) // new_member
    hpkeCiphertext(secrets)
  })
  reader.vector() // encrypted_group_info
}

/** Section 6.3. An encrypted commit would escape the checks above. */
function applicationMessage(reader: Reader): void {
  groupAndEpoch(reader)
  ensure(reader.integer(1) === CONTENT.application, 'contain application data')
  reader.vector() // authenticated_data
  reader.vector() // encrypted_sender_data
  reader.vector() // ciphertext
}
