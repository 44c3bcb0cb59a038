// emoji-datasource is the table of names that Slack's documentation refers to.

import { createRequire } from 'node:module'

const table = createRequire(import.meta.url)('emoji-datasource')
const byName = new Map(table.flatMap((entry) => entry.short_names.map((name) => [name, entry])))
// Slack has a name of its own for the emoji into which it used to convert `:)`.
byName.set('simple_smile', byName.get('slightly_smiling_face'))

/** Decodes code points such as `1f44d-1f3fb`. */
export const fromCodePoints = (hex) =>
  String.fromCodePoint(...hex.split('-').map((point) => parseInt(point, 16)))

/**
 * Returns the emoji for a Slack emoji name, such as `tada` or `+1::skin-tone-2`. Returns undefined
 * for a workspace's custom emoji.
 */
export function emoji(fullName) {
  const [name, tones] = fullName.split('::skin-tone-')
  const entry = byName.get(name)
  if (!entry) return undefined
  const key = tones?.replace(/[2-6]/g, (tone) => byName.get(`skin-tone-${tone}`).unified)
  const variations = entry.skin_variations ?? {}
  return fromCodePoints((variations[key] ?? variations[`${key}-${key}`] ?? entry).unified)
}
