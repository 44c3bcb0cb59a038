// The list of emoji, with their names and short codes, from the library emoji-picker-element.
//
// Its database stores the list in IndexedDB, so that it is fetched once, from our own origin, and searches it.
// We draw the picker ourselves: the library's element builds HTML from strings and has an inline style sheet,
// and our page's content security policy and those of applications forbid that.

import Database from 'emoji-picker-element/database'
import type { NativeEmoji } from 'emoji-picker-element/shared'
import dataSource from 'emoji-picker-element-data/en/emojibase/data.json?url&no-inline'

/** The systems of many users have no pictures for later versions of the standard. */
const VERSION_MAX = 14

export interface Emoji {
  /** The character, in the skin tone that was asked for. */
  text: string
  /** In English. */
  name: string
  /** Such as `tada`. Of several, the one that the query begins. */
  shortcode: string
}

export interface EmojiData {
  /** `group` is the number that Emojibase gives a category. `skinTone` is from 1 to 5, or 0 for none. */
  inGroup(group: number, skinTone: number): Promise<Emoji[]>
  /** Returns the emoji that have a word that starts with each word of `query`. Those with such a short code come first. */
  search(query: string, skinTone: number): Promise<Emoji[]>
}

function toEmoji(found: NativeEmoji[], skinTone: number, query = ''): Emoji[] {
  return found
    .filter(({ version }) => version <= VERSION_MAX)
    .map(({ unicode, skins, annotation, shortcodes = [] }) => ({
      text:
        skins?.find(({ tone, version }) => Number(tone) === skinTone && version <= VERSION_MAX)
          ?.unicode ?? unicode,
      name: annotation,
      shortcode:
        shortcodes.find((code) => code === query) ??
        shortcodes.find((code) => code.startsWith(query)) ??
        shortcodes[0] ??
        '',
    }))
}

export async function openEmojiData(): Promise<EmojiData> {
  const database = new Database({ dataSource })
  await database.ready()
  // It then looks for a newer list. That fails offline, and it has no public way to handle the failure.
  void (database as { _lazyUpdate?: Promise<void> })._lazyUpdate?.catch(() => {})
  return {
    inGroup: async (group, skinTone) => toEmoji(await database.getEmojiByGroup(group), skinTone),
    async search(typed, skinTone) {
      const query = typed.toLowerCase()
      const rank = ({ shortcode }: Emoji) =>
        Number(shortcode === query) + Number(shortcode.startsWith(query))
      const found = (await database.getEmojiBySearchQuery(
        query.replaceAll('_', ' '),
      )) as NativeEmoji[]
      return toEmoji(found, skinTone, query).sort((a, b) => rank(b) - rank(a))
    },
  }
}
