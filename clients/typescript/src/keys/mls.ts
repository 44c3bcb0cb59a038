// MLS (RFC 9420) operations for a conversation, wrapping ts-mls. States are immutable: each
// operation returns a new one, so a refused commit is simply dropped. Loaded on first use.

import {
  createApplicationMessage,
  createCommit,
  createGroup,
  createGroupInfoWithExternalPubAndRatchetTree,
  decodeMlsMessage,
  emptyPskIndex,
  encodeMlsMessage,
  generateKeyPackageWithKey,
  joinGroup,
  joinGroupExternal,
  makePskIndex,
  processPrivateMessage,
  processPublicMessage,
  type ClientConfig,
  type ClientState,
  type Credential,
  type GroupState,
  type KeyPackage,
  type MLSMessage,
  type PrivateKeyPackage,
  type Proposal,
} from 'ts-mls'
import { defaultAuthenticationService } from 'ts-mls/authenticationService.js'
import { throwIfDefined, validateRatchetTree } from 'ts-mls/clientState.js'
import { encodeGroupContext } from 'ts-mls/groupContext.js'
import {
  ratchetTreeFromExtension,
  verifyGroupInfoSignature,
  type GroupInfo,
} from 'ts-mls/groupInfo.js'
import { defaultKeyPackageEqualityConfig } from 'ts-mls/keyPackageEqualityConfig.js'
import { makeKeyPackageRef, verifyKeyPackage } from 'ts-mls/keyPackage.js'
import { encodeLeafNode, verifyLeafNodeSignatureKeyPackage } from 'ts-mls/leafNode.js'
import type { SenderMember } from 'ts-mls/sender.js'
import { baseOf, groupIdOf } from './epoch.js'
import { encodeIdentity, parseIdentity, type DeviceKey, type DeviceIdentity } from './identity.js'
import { checkMessage, ensure, HANDSHAKE_BYTES_MAX } from './limits.js'
import {
  externalJoinSuite,
  bytesEqual,
  suite,
  CIPHER_SUITE,
  groupInfoSuite,
  welcomeSuite,
} from './suite.js'

/** The last-resort extension, unknown to the library: the package may be used more than once. */
const LAST_RESORT = 10
/** The key package extension that holds a `CrossSigning`, from the range for private use. */
const CROSS_SIGNING = 0xf5d0
/** Past epochs that remain decryptable. The cluster accepts messages from as many. */
export const PAST_EPOCHS = 3
/** Per-sender limits on reordered messages and on consecutive missing ones. */
const OUT_OF_ORDER_MAX = 32
const SKIPPED_MAX = 2000
/** Lengths are padded to a multiple of this, to reveal less about the content. */
const PADDING_BYTES = 64
/** Size of the length-prefixed signature that is encrypted with the content. */
const SIGNATURE_BYTES = 66
const CLOCK_SKEW_SECONDS = 3600
const PACKAGE_SECONDS = 80 * 24 * 3600

const CONFIG: ClientConfig = {
  keyRetentionConfig: {
    retainKeysForGenerations: OUT_OF_ORDER_MAX,
    retainKeysForEpochs: PAST_EPOCHS,
    maximumForwardRatchetSteps: SKIPPED_MAX,
  },
  // Long-time members have leaves older than any package lifetime.
  lifetimeConfig: {
    maximumTotalLifetime: BigInt(PACKAGE_SECONDS + CLOCK_SKEW_SECONDS),
    validateLifetimeOnReceive: false,
  },
  keyPackageEqualityConfig: defaultKeyPackageEqualityConfig,
  paddingConfig: { kind: 'alwaysPad', paddingLength: 0 },
  authService: defaultAuthenticationService,
}

export interface Signer {
  signKey: Uint8Array
  publicKey: Uint8Array
}
/** A key package with its secrets. `bytes` is the public encoding of `open`. Persisted. */
export interface OwnKeyPackage {
  bytes: Uint8Array
  open: KeyPackage
  secret: PrivateKeyPackage
  madeAt: number
}
/** Another device's key package, with verified signatures. */
export interface VerifiedPackage extends DeviceKey {
  open: KeyPackage
}
export interface CommitBundle {
  commit: Uint8Array
  welcome: Uint8Array
  groupInfo: Uint8Array
}
export type Group = GroupState

const withConfig = (group: Group): ClientState => ({ ...group, clientConfig: CONFIG })
const withoutConfig = ({ clientConfig: _, ...group }: ClientState): Group => group

function parse<K extends MLSMessage['wireformat']>(
  bytes: Uint8Array,
  kind: K,
): Extract<MLSMessage, { wireformat: K }> {
  checkMessage(bytes, kind)
  const [message, length] = decodeMlsMessage(bytes, 0) ?? []
  if (message?.wireformat !== kind || length !== bytes.length)
    throw new Error(`expected an MLS message of type ${kind}`)
  return message as Extract<MLSMessage, { wireformat: K }>
}

const credentialOf = (member: DeviceIdentity): Credential => ({
  credentialType: 'basic',
  identity: encodeIdentity(member),
})
const credentialIdentity = (credential: Credential) =>
  credential.credentialType === 'basic' ? parseIdentity(credential.identity) : undefined

function deviceOf({
  credential,
  signaturePublicKey: key,
}: {
  credential: Credential
  signaturePublicKey: Uint8Array
}): DeviceKey | undefined {
  const member = credentialIdentity(credential)
  return member && { ...member, key }
}

export function newSigner(): Promise<Signer> {
  return suite.signature.keygen()
}

/** `now` in milliseconds. `crossSigning` is the content of that extension. */
export async function newPackage(
  member: DeviceIdentity,
  signer: Signer,
  now: number,
  crossSigning?: Uint8Array,
): Promise<OwnKeyPackage> {
  const seconds = Math.floor(now / 1000)
  const capabilities = {
    versions: ['mls10' as const],
    ciphersuites: [CIPHER_SUITE as typeof CIPHER_SUITE],
    extensions: [LAST_RESORT, CROSS_SIGNING],
    proposals: [],
    credentials: ['basic' as const],
  }
  const lifetime = {
    notBefore: BigInt(seconds - CLOCK_SKEW_SECONDS),
    notAfter: BigInt(seconds + PACKAGE_SECONDS),
  }
  const extensions: KeyPackage['extensions'] = [
    { extensionType: LAST_RESORT, extensionData: new Uint8Array() },
  ]
  if (crossSigning) extensions.push({ extensionType: CROSS_SIGNING, extensionData: crossSigning })
  const made = await generateKeyPackageWithKey(
    credentialOf(member),
    capabilities,
    lifetime,
    extensions,
    signer,
    suite,
  )
  const bytes = encodeMlsMessage({
    version: 'mls10',
    wireformat: 'mls_key_package',
    keyPackage: made.publicPackage,
  })
  return { bytes, open: made.publicPackage, secret: made.privatePackage, madeAt: now }
}

/**
 * Returns the device that a key package names, without validating it, so it works for expired ones.
 */
export function claimedIdentity(
  bytes: Uint8Array,
): (DeviceKey & { crossSigning: Uint8Array }) | undefined {
  try {
    const { leafNode, extensions } = parse(bytes, 'mls_key_package').keyPackage
    const device = deviceOf(leafNode)
    const extension = extensions.find(({ extensionType }) => extensionType === CROSS_SIGNING)
    return device && { ...device, crossSigning: extension?.extensionData ?? new Uint8Array() }
  } catch {
    return undefined
  }
}

/** Parses and validates a key package. Returns undefined if it is unusable. */
export async function verifyPackage(
  bytes: Uint8Array,
  now: number,
): Promise<VerifiedPackage | undefined> {
  try {
    const { signature } = suite
    const { keyPackage: open } = parse(bytes, 'mls_key_package')
    const { leafNode } = open
    const member = credentialIdentity(leafNode.credential)
    const seconds = BigInt(Math.floor(now / 1000))
    const isValid =
      open.cipherSuite === CIPHER_SUITE &&
      leafNode.lifetime.notBefore <= seconds &&
      seconds < leafNode.lifetime.notAfter &&
      (await verifyKeyPackage(open, signature)) &&
      (await verifyLeafNodeSignatureKeyPackage(leafNode, signature))
    return member && isValid ? { ...member, key: leafNode.signaturePublicKey, open } : undefined
  } catch {
    return undefined
  }
}

/** A new group of this device alone, created in epoch `base` of the conversation. */
export async function create(id: string, own: OwnKeyPackage, base = 0): Promise<Group> {
  return withoutConfig(
    await createGroup(groupIdOf(id, base), own.open, own.secret, [], suite, CONFIG),
  )
}

/** Prepares a commit that removes and adds devices. `next` is the state once it is accepted. Throws `MlsLimitError` for too many additions. */
export async function prepareCommit(
  group: Group,
  removals: number[],
  additions: VerifiedPackage[],
): Promise<{ next: Group; commit: CommitBundle }> {
  // A new leaf is in both the Welcome and the GroupInfo, and a Welcome takes quadratic time to make.
  const leafBytes = additions.reduce(
    (sum, { open }) => sum + encodeLeafNode(open.leafNode).length,
    0,
  )
  ensure(2 * leafBytes <= HANDSHAKE_BYTES_MAX, 'fit in a handshake')
  // Packages that are valid one by one can conflict, for example by sharing a key. They must not
  // block the change: the devices that are left out join by an external commit.
  return stageCommit(group, removals, additions).catch(() => stageCommit(group, removals, []))
}

async function stageCommit(
  group: Group,
  removals: number[],
  additions: VerifiedPackage[],
): Promise<{ next: Group; commit: CommitBundle }> {
  const extraProposals: Proposal[] = [
    ...removals.map((removed): Proposal => ({ proposalType: 'remove', remove: { removed } })),
    ...additions.map((item): Proposal => ({ proposalType: 'add', add: { keyPackage: item.open } })),
  ]
  const made = await createCommit(
    { state: withConfig(group), cipherSuite: suite },
    { wireAsPublicMessage: true, ratchetTreeExtension: true, extraProposals },
  )
  const welcome = made.welcome
    ? encodeMlsMessage({ version: 'mls10', wireformat: 'mls_welcome', welcome: made.welcome })
    : new Uint8Array()
  return {
    next: withoutConfig(made.newState),
    commit: {
      commit: encodeMlsMessage(made.commit),
      welcome,
      groupInfo: await encodeGroupInfo(made.newState),
    },
  }
}

async function encodeGroupInfo(state: ClientState): Promise<Uint8Array> {
  const groupInfo = await createGroupInfoWithExternalPubAndRatchetTree(state, [], groupInfoSuite)
  return encodeMlsMessage({ version: 'mls10', wireformat: 'mls_group_info', groupInfo })
}

/**
 * Throws unless the GroupInfo describes exactly this state and is signed by a member, so that a
 * device which joins with it arrives in this group.
 */
export async function verifyInfo(group: Group, bytes: Uint8Array): Promise<void> {
  const { groupInfo } = parse(bytes, 'mls_group_info')
  const extension = (info: GroupInfo, type: string) =>
    info.extensions.find((item) => item.extensionType === type)?.extensionData ?? new Uint8Array()
  const fields = (info: GroupInfo) => [
    encodeGroupContext(info.groupContext),
    info.confirmationTag,
    extension(info, 'ratchet_tree'),
    extension(info, 'external_pub'),
  ]
  const expected = fields(
    await createGroupInfoWithExternalPubAndRatchetTree(withConfig(group), [], groupInfoSuite),
  )
  const signer = group.ratchetTree[groupInfo.signer * 2]
  const isValid =
    fields(groupInfo).every((field, at) => bytesEqual(field, expected[at]!)) &&
    signer?.nodeType === 'leaf' &&
    (await verifyGroupInfoSignature(groupInfo, signer.leaf.signaturePublicKey, suite.signature))
  if (!isValid) throw new Error('GroupInfo does not match the group state')
}

/** Throws unless the GroupInfo has a valid tree and a member's signature, which is all that a device outside the group can check. */
export async function verifyInfoFromOutside(id: string, bytes: Uint8Array): Promise<void> {
  const { groupInfo } = parse(bytes, 'mls_group_info')
  const { groupContext } = checkConversation(id, groupInfo)
  const tree = ratchetTreeFromExtension(groupInfo)
  if (!tree) throw new Error('GroupInfo has no ratchet tree')
  throwIfDefined(
    await validateRatchetTree(
      tree,
      groupContext,
      CONFIG.lifetimeConfig,
      CONFIG.authService,
      groupContext.treeHash,
      suite,
    ),
  )
  const signer = tree[groupInfo.signer * 2]
  const isSigned =
    signer?.nodeType === 'leaf' &&
    (await verifyGroupInfoSignature(groupInfo, signer.leaf.signaturePublicKey, suite.signature))
  if (!isSigned) throw new Error('GroupInfo is not signed by a member')
}

/** Joins by a Welcome. Returns undefined if it is not addressed to this device. */
export async function join(
  id: string,
  bytes: Uint8Array,
  packages: OwnKeyPackage[],
): Promise<Group | undefined> {
  const { welcome } = parse(bytes, 'mls_welcome')
  for (const own of packages) {
    const name = await makeKeyPackageRef(own.open, suite.hash)
    if (!welcome.secrets.some((secret) => bytesEqual(secret.newMember, name))) continue
    return checkConversation(
      id,
      withoutConfig(
        await joinGroup(
          welcome,
          own.open,
          own.secret,
          emptyPskIndex,
          welcomeSuite,
          undefined,
          undefined,
          CONFIG,
        ),
      ),
    )
  }
  return undefined
}

/** Joins by external commit from a GroupInfo, replacing any older leaf of this device. */
export async function joinByExternalCommit(
  id: string,
  bytes: Uint8Array,
  own: OwnKeyPackage,
): Promise<{ next: Group; commit: CommitBundle }> {
  const { groupInfo } = parse(bytes, 'mls_group_info')
  const key = own.open.leafNode.signaturePublicKey
  const join = (resync: boolean) =>
    joinGroupExternal(groupInfo, own.open, own.secret, resync, externalJoinSuite, undefined, CONFIG)
  const wasHere = (ratchetTreeFromExtension(groupInfo) ?? []).some(
    (node) => node?.nodeType === 'leaf' && bytesEqual(node.leaf.signaturePublicKey, key),
  )
  const { publicMessage, newState } = await join(wasHere)
  const commit = encodeMlsMessage({
    version: 'mls10',
    wireformat: 'mls_public_message',
    publicMessage,
  })
  return {
    next: checkConversation(id, withoutConfig(newState)),
    commit: { commit, welcome: new Uint8Array(), groupInfo: await encodeGroupInfo(newState) },
  }
}

function checkConversation<T extends Group | GroupInfo>(id: string, group: T): T {
  if (baseOf(id, group.groupContext.groupId) === undefined)
    throw new Error('MLS group belongs to another conversation')
  return group
}

/**
 * Applies another member's commit; returns nothing if it removed this device. Throws if it is
 * invalid.
 */
export async function processCommit(group: Group, bytes: Uint8Array): Promise<Group | undefined> {
  const { publicMessage } = parse(bytes, 'mls_public_message')
  const state = withConfig(group)
  const { newState } = await processPublicMessage(
    state,
    publicMessage,
    makePskIndex(state, {}),
    suite,
  )
  return newState.groupActiveState.kind === 'active' ? withoutConfig(newState) : undefined
}

/** Encrypts for the group. `aad` is authenticated but not encrypted. */
export async function encrypt(
  group: Group,
  aad: Uint8Array,
  content: Uint8Array,
): Promise<{ next: Group; bytes: Uint8Array }> {
  const length = content.length + lengthBytes(content.length) + SIGNATURE_BYTES
  const paddingConfig = {
    kind: 'alwaysPad' as const,
    paddingLength: (PADDING_BYTES - (length % PADDING_BYTES)) % PADDING_BYTES,
  }
  const state = { ...group, clientConfig: { ...CONFIG, paddingConfig } }
  const { newState, privateMessage } = await createApplicationMessage(state, content, suite, aad)
  return {
    next: withoutConfig(newState),
    bytes: encodeMlsMessage({
      version: 'mls10',
      wireformat: 'mls_private_message',
      privateMessage,
    }),
  }
}

function lengthBytes(length: number): number {
  return length < 1 << 6 ? 1 : length < 1 << 14 ? 2 : 4
}

/** Decrypts a message. Works once: the next state no longer has its key. */
export async function open(
  group: Group,
  bytes: Uint8Array,
): Promise<{
  next: Group
  sender: DeviceKey | undefined
  authenticated: Uint8Array
  content: Uint8Array
}> {
  const { privateMessage } = parse(bytes, 'mls_private_message')
  const { epoch } = privateMessage
  if (!bytesEqual(privateMessage.groupId, group.groupContext.groupId))
    throw new Error('message belongs to another conversation')
  const tree =
    epoch === group.groupContext.epoch
      ? group.ratchetTree
      : group.historicalReceiverData.get(epoch)?.ratchetTree
  if (!tree) throw new Error('no keys for this epoch')
  const result = await processPrivateMessage(
    withConfig(group),
    privateMessage,
    emptyPskIndex,
    suite,
  )
  if (result.kind !== 'applicationMessage') throw new Error('not an application message')
  const { sender } = result as typeof result & { sender: SenderMember } // The patch adds it.
  const leaf = tree[sender.leafIndex * 2]
  return {
    next: withoutConfig(result.newState),
    sender: leaf?.nodeType === 'leaf' ? deviceOf(leaf.leaf) : undefined,
    authenticated: privateMessage.authenticatedData,
    content: result.message,
  }
}
