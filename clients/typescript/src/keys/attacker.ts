// Test support: a member who signs whatever it likes, so that its input passes the signature checks.

import {
  decodeMlsMessage,
  encodeMlsMessage,
  type KeyPackage,
  type Proposal,
  type RatchetTree,
} from 'ts-mls'
import { varLenDataEncoder } from 'ts-mls/codec/variableLength.js'
import { encode } from 'ts-mls/codec/tlsEncoder.js'
import type { Commit } from 'ts-mls/commit.js'
import { createConfirmationTag, createContentCommitSignature } from 'ts-mls/framedContent.js'
import type { GroupContext } from 'ts-mls/groupContext.js'
import { extractWelcomeSecret, signGroupInfo, type GroupInfo } from 'ts-mls/groupInfo.js'
import { makeKeyPackageRef, signKeyPackage } from 'ts-mls/keyPackage.js'
import { deriveKeySchedule } from 'ts-mls/keySchedule.js'
import {
  signLeafNodeCommit,
  signLeafNodeKeyPackage,
  type LeafNodeData,
  type LeafNodeKeyPackage,
} from 'ts-mls/leafNode.js'
import { protect } from 'ts-mls/messageProtection.js'
import { protectPublicMessage } from 'ts-mls/messageProtectionPublic.js'
import { encodeNode } from 'ts-mls/ratchetTree.js'
import type { Sender } from 'ts-mls/sender.js'
import { treeHashRoot } from 'ts-mls/treeHash.js'
import { encryptGroupInfo, encryptGroupSecrets } from 'ts-mls/welcome.js'
import { groupIdOf } from './epoch.js'
import { LEAVES_MAX } from './limits.js'
import * as mls from './mls.js'
import { CIPHER_SUITE, suite } from './suite.js'

export type TreeNode = RatchetTree[number]

export const EMPTY = new Uint8Array()
const vector = encode(varLenDataEncoder)
const concat = (parts: Uint8Array[]) => new Uint8Array(Buffer.concat(parts))
const randomKey = () => suite.rng.randomBytes(32)

export const leafOf = ({ leafNode }: KeyPackage): TreeNode => ({ nodeType: 'leaf', leaf: leafNode })
export const parent = (unmergedLeaves: number[] = []): TreeNode => ({
  nodeType: 'parent',
  parent: { hpkePublicKey: randomKey(), parentHash: EMPTY, unmergedLeaves },
})
export const blanks = (count: number): TreeNode[] => Array.from({ length: count }, () => undefined)
export const remove = (removed: number): Proposal => ({
  proposalType: 'remove',
  remove: { removed },
})
export const add = (keyPackage: KeyPackage): Proposal => ({
  proposalType: 'add',
  add: { keyPackage },
})
export const externalInit = (): Proposal => ({
  proposalType: 'external_init',
  externalInit: { kemOutput: randomKey() },
})

/** The library's encoder recurses for every node. */
function encodeTree(tree: RatchetTree): Uint8Array {
  const blank = Uint8Array.of(0)
  return vector(
    concat(tree.flatMap((node) => (node ? [Uint8Array.of(1), encodeNode(node)] : [blank]))),
  )
}

export function decodePackage(bytes: Uint8Array): KeyPackage {
  return (decodeMlsMessage(bytes, 0)![0] as { keyPackage: KeyPackage }).keyPackage
}

export class Attacker {
  /** `own` signs, and belongs in the first leaf of a tree. Its groups are created in epoch `base` of conversation `id`. */
  constructor(
    readonly id: string,
    readonly own: mls.OwnKeyPackage,
    readonly base = 0,
  ) {}

  get leaf(): TreeNode {
    return leafOf(this.own.open)
  }

  /** Returns a signed key package with new keys. */
  async keyPackage(
    leaf: Partial<LeafNodeKeyPackage> = {},
    fields: Partial<KeyPackage> = {},
  ): Promise<KeyPackage> {
    const { signKey, publicKey } = await mls.newSigner()
    const leafNode = await signLeafNodeKeyPackage(
      {
        ...this.own.open.leafNode,
        hpkePublicKey: randomKey(),
        signaturePublicKey: publicKey,
        ...leaf,
      },
      signKey,
      suite.signature,
    )
    return signKeyPackage({ ...this.own.open, leafNode, ...fields }, signKey, suite.signature)
  }

  /** Returns a signed leaf with new keys, which claims to have committed from `leafIndex`. */
  async committerLeaf(leafIndex: number): Promise<TreeNode> {
    const { signKey, publicKey } = await mls.newSigner()
    return {
      nodeType: 'leaf',
      leaf: await this.#pathLeaf(leafIndex, signKey, { signaturePublicKey: publicKey }),
    }
  }

  #pathLeaf(leafIndex: number, signKey: Uint8Array, fields: Partial<LeafNodeData> = {}) {
    const leaf = { ...this.own.open.leafNode, hpkePublicKey: randomKey(), ...fields }
    return signLeafNodeCommit(
      {
        ...leaf,
        leafNodeSource: 'commit',
        parentHash: EMPTY,
        groupId: groupIdOf(this.id, this.base),
        leafIndex,
      },
      signKey,
      suite.signature,
    )
  }

  /** Returns a leaf whose extension is a tree with such a leaf, and so on. */
  nestedLeaf(depth: number): TreeNode {
    let leaf = this.own.open.leafNode
    for (let level = 0; level < depth; level++) {
      const extensionData = encodeTree([{ nodeType: 'leaf', leaf }])
      leaf = {
        ...leaf,
        hpkePublicKey: EMPTY,
        signaturePublicKey: EMPTY,
        signature: EMPTY,
        extensions: [{ extensionType: 'ratchet_tree', extensionData }],
      }
    }
    return { nodeType: 'leaf', leaf }
  }

  /** Returns the first handshake of a group with this tree, and a Welcome for `invited`. It is valid if the tree is. */
  async group(
    tree: RatchetTree,
    invited?: KeyPackage,
    context: Partial<GroupContext> = {},
    signer = 0,
  ): Promise<mls.CommitBundle> {
    const treeHash =
      tree.length > 4 * LEAVES_MAX ? EMPTY : await treeHashRoot(tree, suite.hash).catch(() => EMPTY)
    const groupContext: GroupContext = {
      version: 'mls10',
      cipherSuite: CIPHER_SUITE,
      groupId: groupIdOf(this.id, this.base),
      epoch: 1n,
      treeHash,
      confirmedTranscriptHash: randomKey(),
      extensions: [],
      ...context,
    }
    const joinerSecret = randomKey()
    const [schedule] = await deriveKeySchedule(
      joinerSecret.slice(),
      new Uint8Array(32),
      groupContext,
      suite.kdf,
    )
    const { publicKey } = await suite.hpke.deriveKeyPair(schedule.externalSecret)
    const extensions: GroupInfo['extensions'] = [
      {
        extensionType: 'external_pub',
        extensionData: vector(await suite.hpke.exportPublicKey(publicKey)),
      },
      { extensionType: 'ratchet_tree', extensionData: encodeTree(tree) },
    ]
    const confirmationTag = await createConfirmationTag(
      schedule.confirmationKey,
      groupContext.confirmedTranscriptHash,
      suite.hash,
    )
    const groupInfo = await signGroupInfo(
      { groupContext, extensions, confirmationTag, signer },
      this.own.secret.signaturePrivateKey,
      suite.signature,
    )
    const welcome = invited ? await encodeWelcome(groupInfo, joinerSecret, invited) : EMPTY
    return {
      commit: EMPTY,
      welcome,
      groupInfo: encodeMlsMessage({ version: 'mls10', wireformat: 'mls_group_info', groupInfo }),
    }
  }

  /** Returns a commit with a valid signature and membership tag, and a made-up confirmation tag. */
  async commit(
    group: mls.Group,
    proposals: Proposal[],
    {
      sender = { senderType: 'member', leafIndex: 0 },
      pathNodes = 1,
      isPrivate = false,
    }: CommitOptions = {},
  ): Promise<Uint8Array> {
    const { groupContext, keySchedule, signaturePrivateKey } = group
    const nodes = Array.from({ length: pathNodes }, () => ({
      hpkePublicKey: randomKey(),
      encryptedPathSecret: [],
    }))
    const path =
      pathNodes > 0 ? { leafNode: await this.#pathLeaf(0, signaturePrivateKey), nodes } : undefined
    const commit: Commit = {
      proposals: proposals.map((proposal) => ({ proposalOrRefType: 'proposal', proposal })),
      path,
    }
    const wireformat = isPrivate ? 'mls_private_message' : 'mls_public_message'
    const { framedContent: content, signature } = await createContentCommitSignature(
      groupContext,
      wireformat,
      commit,
      sender,
      EMPTY,
      signaturePrivateKey,
      suite.signature,
    )
    const auth = { contentType: 'commit' as const, signature, confirmationTag: randomKey() }
    if (wireformat === 'mls_private_message') {
      const { privateMessage } = await protect(
        keySchedule.senderDataSecret,
        EMPTY,
        groupContext,
        group.secretTree,
        { ...content, auth },
        0,
        { kind: 'alwaysPad', paddingLength: 0 },
        suite,
      )
      return encodeMlsMessage({ version: 'mls10', wireformat, privateMessage })
    }
    const publicMessage = await protectPublicMessage(
      keySchedule.membershipKey,
      groupContext,
      { wireformat, content, auth },
      suite,
    )
    return encodeMlsMessage({ version: 'mls10', wireformat, publicMessage })
  }

  /** Returns an application message whose encrypted sender data names this leaf and generation. */
  async message(group: mls.Group, leafIndex: number, generation: number): Promise<Uint8Array> {
    const own = group.secretTree[0]!
    const secretTree = {
      [2 * leafIndex]: { ...own, application: { ...own.application, generation } },
      slice: () => ({}),
    } as unknown as mls.Group['secretTree']
    return (
      await mls.encrypt(
        { ...group, secretTree, privatePath: { ...group.privatePath, leafIndex } },
        EMPTY,
        EMPTY,
      )
    ).bytes
  }
}

interface CommitOptions {
  sender?: Sender
  pathNodes?: number
  isPrivate?: boolean
}

async function encodeWelcome(
  groupInfo: GroupInfo,
  joinerSecret: Uint8Array,
  invited: KeyPackage,
): Promise<Uint8Array> {
  const encryptedGroupInfo = await encryptGroupInfo(
    groupInfo,
    await extractWelcomeSecret(joinerSecret, new Uint8Array(32), suite.kdf),
    suite,
  )
  const initKey = await suite.hpke.importPublicKey(invited.initKey)
  const { enc, ct } = await encryptGroupSecrets(
    initKey,
    encryptedGroupInfo,
    { joinerSecret, pathSecret: undefined, psks: [] },
    suite.hpke,
  )
  const secrets = [
    {
      newMember: await makeKeyPackageRef(invited, suite.hash),
      encryptedGroupSecrets: { kemOutput: enc, ciphertext: ct },
    },
  ]
  return encodeMlsMessage({
    version: 'mls10',
    wireformat: 'mls_welcome',
    welcome: { cipherSuite: CIPHER_SUITE, secrets, encryptedGroupInfo },
  })
}
