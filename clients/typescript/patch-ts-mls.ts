// Vite plugin that patches bugs and omissions in ts-mls 1.6.4 at build time. Each edit must match exactly once,
// so another version of the library fails the build and has to be reviewed.

import type { Plugin } from 'vite'

const EDITS: Record<string, [found: string, wanted: string][]> = {
  // It awaits nothing, and its result is needed while a module loads.
  'ts-mls/dist/src/crypto/implementation/hpke.js': [['export async function makeGenericHpke(', 'export function makeGenericHpke(']],
  // RFC 9420, 7.9: a leaf that is unmerged at a node must be listed by the nodes between the two. The
  // library requires the same list at every node up to the root, and so rejects valid groups.
  'ts-mls/dist/src/clientState.js': [
    ["if (tree[nodeIndex]?.nodeType !== \"leaf\" && !dp.includes(toNodeIndex(i)))", "if (tree[nodeIndex]?.nodeType !== \"leaf\" || !dp.includes(toNodeIndex(i)))"],
    ['for (const parentIdx of dp) {', 'for (const parentIdx of dp.slice(0, dp.indexOf(toNodeIndex(i)))) {'],
    ['if (!arraysEqual(dpNode.parent.unmergedLeaves, n.parent.unmergedLeaves))', 'if (!dpNode.parent.unmergedLeaves.includes(unmergedLeaf))'],
  ],
  // Reports the sender whose signature was verified. Otherwise the sender data must be decrypted twice.
  'ts-mls/dist/src/processMessages.js': [
    ['applicationData,\n                    newState,', 'applicationData, sender: result.content.content.sender, newState,'],
    ['applicationData,\n            newState: updatedState,', 'applicationData, sender: result.content.content.sender, newState: updatedState,'],
  ],
}

export const patchTsMls: Plugin = {
  name: 'patch-ts-mls', enforce: 'pre',
  transform(code, id) {
    const file = id.split('?')[0]!
    if (!file.includes('/ts-mls/')) return undefined
    const edits = Object.entries(EDITS).find(([name]) => file.endsWith(name))?.[1] ?? []
    for (const [original, replacement] of edits) {
      if (code.split(original).length !== 2) throw new Error(`cannot patch ${file}: expected exactly one occurrence of “${original}”`)
      code = code.replace(original, () => replacement)
    }
    return { code: code.replace(/^\/\/# sourceMappingURL=.*$/m, ''), map: null }
  },
}
