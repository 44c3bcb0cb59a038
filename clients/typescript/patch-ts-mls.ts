// Vite plugin that patches bugs and omissions in ts-mls 1.6.4 at build time. Each edit must match exactly once,
// so another version of the library fails the build and has to be reviewed.

import type { Plugin } from 'vite'

const EDITS: Record<string, [found: string, wanted: string][]> = {
  // It awaits nothing, and its result is needed while a module loads.
  'ts-mls/dist/src/crypto/implementation/hpke.js': [
    ['export async function makeGenericHpke(', 'export function makeGenericHpke('],
  ],
  // RFC 9420, 7.9: a leaf that is unmerged at a node must be listed by the nodes between the two. The
  // library requires the same list at every node up to the root, and so rejects valid groups.
  'ts-mls/dist/src/clientState.js': [
    [
      'if (tree[nodeIndex]?.nodeType !== "leaf" && !dp.includes(toNodeIndex(i)))',
      'if (tree[nodeIndex]?.nodeType !== "leaf" || !dp.includes(toNodeIndex(i)))',
    ],
    [
      'for (const parentIdx of dp) {',
      'for (const parentIdx of dp.slice(0, dp.indexOf(toNodeIndex(i)))) {',
    ],
    [
      'if (!arraysEqual(dpNode.parent.unmergedLeaves, n.parent.unmergedLeaves))',
      'if (!dpNode.parent.unmergedLeaves.includes(unmergedLeaf))',
    ],
  ],
  // RFC 9420, 12.4.1: only a commit without a path has a commit secret of zeros. The library also used zeros if the
  // committer is left alone, so the members that it removed could derive the next epoch. Nobody else needs that secret.
  'ts-mls/dist/src/createCommit.js': [
    [
      '? new Uint8Array(cipherSuite.kdf.size)',
      '? (updatePath ? cipherSuite.rng.randomBytes(cipherSuite.kdf.size) : new Uint8Array(cipherSuite.kdf.size))',
    ],
    ['? new Uint8Array(cs.kdf.size)', '? cs.rng.randomBytes(cs.kdf.size)'],
  ],
  // Reports the sender whose signature was verified. Otherwise the sender data must be decrypted twice.
  'ts-mls/dist/src/processMessages.js': [
    [
      'applicationData,\n                    newState,',
      'applicationData, sender: result.content.content.sender, newState,',
    ],
    [
      'applicationData,\n            newState: updatedState,',
      'applicationData, sender: result.content.content.sender, newState: updatedState,',
    ],
  ],
}

/** Edits that bound the library's work on messages within the limits of src/keys/limits.ts (decision 90). */
const BOUNDS: typeof EDITS = {
  // A walk from a node outside the tree never reaches the root.
  'ts-mls/dist/src/treemath.js': [
    [
      'export function parent(nodeIndex, leafWidth) {',
      `export function parent(nodeIndex, leafWidth) {
      if (!(nodeIndex >= 0 && nodeIndex <= 2 * root(leafWidth))) throw new InternalError("node is outside the tree");`,
    ],
  ],
  // Verifying parent hashes copied the whole tree, and hashed up to half of it, for every leaf. Now
  // each side of a parent is hashed once, and only that side is copied.
  'ts-mls/dist/src/parentHash.js': [
    [
      'function parentHashCoverage(tree, h) {',
      'function parentHashCoverage(tree, h) { const siblingHashes = [];',
    ],
    [
      'let updated = { ...(await acc) };',
      'const updated = await acc; if (getParentHash(node) === undefined) return updated;',
    ],
    [
      'updated = { ...updated, [parentHashNodeIndex]: newCount };',
      'updated[parentHashNodeIndex] = newCount;',
    ],
    [
      'calculateParentHash(tree, currentIndex, h)',
      'calculateParentHash(tree, currentIndex, h, siblingHashes)',
    ],
    [
      'function calculateParentHash(tree, nodeIndex, h)',
      'function calculateParentHash(tree, nodeIndex, h, siblingHashes = [])',
    ],
    [
      'const removedUnmerged = removeLeaves(tree, parentNode.parent.unmergedLeaves);',
      `const withoutUnmerged = () => {
      const unmerged = new Set(parentNode.parent.unmergedLeaves);
      const reach = Math.abs(parentNodeIndex - siblingIndex) - 1;
      const subtree = [];
      for (let at = siblingIndex - reach; at <= siblingIndex + reach; at++) {
        const node = tree[at];
        if (node?.nodeType !== "parent") subtree[at] = unmerged.has(at / 2) ? undefined : node;
        else subtree[at] = { ...node, parent: { ...node.parent, unmergedLeaves: node.parent.unmergedLeaves.filter((leaf) => !unmerged.has(leaf)) } };
      }
      return subtree;
    };`,
    ],
    [
      'await treeHash(removedUnmerged, siblingIndex, h)',
      'siblingHashes[siblingIndex] ??= await treeHash(withoutUnmerged(), siblingIndex, h)',
    ],
  ],
  'ts-mls/dist/src/clientState.js': [
    [
      'leafWidth(tree.length), encryptionSecret, cs.kdf',
      'leafWidth(tree.length), encryptionSecret, cs.kdf, tree',
    ], // See secretTree.js.
    // Additions were validated concurrently, so an invalid one left a rejection unhandled, which ends a Node.js
    // process. The check of the tree is the same for all basic credentials, and runs for the first addition only.
    [
      'grouped.add.reduce(async (acc, { proposal }) => {',
      'grouped.add.reduce(async (acc, { proposal }, at) => { await acc;',
    ],
    [
      'validateKeyPackage(proposal.add.keyPackage, gc, ratchetTree,',
      'validateKeyPackage(proposal.add.keyPackage, gc, at === 0 ? ratchetTree : [],',
    ],
    // Each addition was compared with every other one and every leaf. Sets replace those two expressions.
    [
      'const multipleAddsContainSameKeypackage = p.add',
      `const keyOf = (leaf) => bytesToBase64(leaf.signaturePublicKey);
      const added = new Set(p.add.map(({ proposal }) => keyOf(proposal.add.keyPackage.leafNode)));
      const removed = new Set(p.remove.map(({ proposal }) => proposal.remove.removed));
      const multipleAddsContainSameKeypackage = added.size < p.add.length; false && p.add`,
    ],
    [
      'const addsContainExistingKeypackage = p.add',
      `const addsContainExistingKeypackage =
      tree.some((node, at) => node?.nodeType === "leaf" && !removed.has(at / 2) && added.has(keyOf(node.leaf))); false && p.add`,
    ],
  ],
  // Each new member's secrets are bound to a copy of the whole GroupInfo: encrypt them one at a time.
  'ts-mls/dist/src/createCommit.js': [
    [
      'const encryptedGroupSecrets = res',
      'let previous = Promise.resolve(); const encryptedGroupSecrets = res',
    ],
    [
      'return createEncryptedGroupSecrets(',
      'return previous = previous.then(() => createEncryptedGroupSecrets(',
    ],
    ['encryptedGroupInfo, epochSecrets, res);', 'encryptedGroupInfo, epochSecrets, res));'],
    // See secretTree.js.
    [
      'epochSecrets.encryptionSecret, cipherSuite.kdf',
      'epochSecrets.encryptionSecret, cipherSuite.kdf, tree',
    ],
    ['epochSecrets.encryptionSecret, cs.kdf', 'epochSecrets.encryptionSecret, cs.kdf, newTree'],
  ],
  'ts-mls/dist/src/processMessages.js': [
    ['epochSecrets.encryptionSecret, cs.kdf', 'epochSecrets.encryptionSecret, cs.kdf, tree'],
  ], // See secretTree.js.
  // Thousands of concurrent encryptions would hold up the WebCrypto calls of other conversations.
  'ts-mls/dist/src/updatePath.js': [
    [
      'return async (pathSecret) => {',
      'return async (pathSecret) => { let previous = Promise.resolve();',
    ],
    [
      'pathSecret.sendTo.map(async (nodeIndex) => {',
      'pathSecret.sendTo.map((nodeIndex) => previous = previous.then(async () => {',
    ],
    ['kemOutput: enc };\n            })),', 'kemOutput: enc }; }))),'],
  ],
  'ts-mls/dist/src/secretTree.js': [
    // A blank leaf costs a sender two bytes, and its secrets would cost a kilobyte of memory. Subtrees
    // without a member get none. Callers pass the ratchet tree, except for a new group of one leaf.
    [
      'createSecretTree(leafWidth, encryptionSecret, kdf) {',
      'createSecretTree(leafWidth, encryptionSecret, kdf, members) {',
    ],
    [
      'await scaffoldSecretTree(leafWidth, encryptionSecret, kdf)',
      'await scaffoldSecretTree(leafWidth, encryptionSecret, kdf, members)',
    ],
    [
      'function scaffoldSecretTree(leafWidth, encryptionSecret, kdf)',
      'function scaffoldSecretTree(leafWidth, encryptionSecret, kdf, members)',
    ],
    ['deriveChildren(tree, rootIndex, kdf)', 'deriveChildren(tree, rootIndex, kdf, members)'],
    [
      'deriveChildren(await deriveChildren(tree, l, kdf), r, kdf)',
      'deriveChildren(await deriveChildren(tree, l, kdf, members), r, kdf, members)',
    ],
    [
      'function deriveChildren(tree, nodeIndex, kdf) {',
      `function deriveChildren(tree, nodeIndex, kdf, members) {
      const reach = nodeIndex & ~(nodeIndex + 1);
      if (members && !members.slice(nodeIndex - reach, nodeIndex + reach + 1).some(Boolean)) { tree[nodeIndex] = undefined; return tree; }`,
    ],
    // Only leaves have ratchets (RFC 9420, 9). All other nodes share one placeholder, which keeps the stored shape.
    // A loop lets suite.ts pause it.
    [
      'return await Promise.all(tree.map(async (secret) => {',
      `const none = { secret: new Uint8Array(), generation: 0, unusedGenerations: {} };
      const placeholder = { handshake: none, application: none };
      const nodes = Array.from(tree, () => placeholder);
      for (let at = 0; at < tree.length; at += 2) { const secret = tree[at]; if (!secret) continue;`,
    ],
    [
      'return { handshake, application };\n    }));',
      'nodes[at] = { handshake, application }; } return nodes;',
    ],
    // Skipping generations sorted the retained keys at every step, although only the last steps leave any.
    [
      'const [updated, old] = updateUnusedGenerations(',
      'const [updated, old] = generationDifference - i > config.retainKeysForGenerations ? [{}, []] : updateUnusedGenerations(',
    ],
  ],
  // A stored view would keep the whole frame in the group's state, one for every leaf.
  'ts-mls/dist/src/codec/variableLength.js': [
    ['return [data, totalBytes];', 'return [new Uint8Array(data), totalBytes];'],
  ],
  // The table was rebuilt for every decoded value.
  'ts-mls/dist/src/util/enumHelpers.js': [
    [
      'return (n) => (Object.values(t).includes(n) ? reverseMap(t)[n] : undefined);',
      'const keys = reverseMap(t); return (n) => keys[n];',
    ],
    [
      'export function openEnumNumberToKey(rec) {',
      'export function openEnumNumberToKey(rec) { const toKey = enumNumberToKey(rec);',
    ],
    ['enumNumberToKey(rec)(n)', 'toKey(n)'],
  ],
}

export const patchTsMls: Plugin = {
  name: 'patch-ts-mls',
  enforce: 'pre',
  transform(code, id) {
    const file = id.split('?')[0]!
    if (!file.includes('/ts-mls/')) return undefined
    const edits = [...Object.entries(EDITS), ...Object.entries(BOUNDS)].flatMap(([name, list]) =>
      file.endsWith(name) ? list : [],
    )
    for (const [original, replacement] of edits) {
      if (code.split(original).length !== 2)
        throw new Error(`cannot patch ${file}: expected exactly one occurrence of “${original}”`)
      code = code.replace(original, () => replacement)
    }
    return { code: code.replace(/^\/\/# sourceMappingURL=.*$/m, ''), map: null }
  },
}
