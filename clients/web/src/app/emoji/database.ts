// The list of emoji, with their names and short codes, from the library emoji-picker-element.
//
// The library's database fetches the list once from our own origin, stores it in IndexedDB, and
// searches it. We draw the picker ourselves instead of using the library's element. That element
// builds HTML from strings and has an inline style sheet, which the content security policies of
// our page and of applications forbid.

import Database from 'emoji-picker-element/database'
import type { NativeEmoji } from 'emoji-picker-element/shared'
import dataSource from 'emoji-picker-element-data/en/emojibase/data.json?url&no-inline'

/**
 * The latest version of the emoji standard whose emoji are offered. The systems of many users
 * cannot draw the emoji of later versions.
 */
const VERSION_MAX = 14

export interface Emoji {
  /** The character, in the skin tone that was asked for. */
  text: string
  /** In English. */
  name: string
  /**
   * A short code, such as `tada`. If the emoji has several, this is the one that starts with the
   * query.
   */
  shortcode: string
}

export interface EmojiData {
  /** `group` is the number that Emojibase gives a category. `skinTone` is from 1 to 5, or 0 for none. */
  inGroup(group: number, skinTone: number): Promise<Emoji[]>
  /**
   * Returns the emoji that match `query`. An emoji matches if every word of the query is a prefix
   * of one of the emoji's words. Emoji whose short code starts with the query come first.
   */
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
  // Once the database is ready, the library checks in the background for a newer emoji list. That
  // check fails offline, and the library has no public way to handle the failure. So catch the
  // error on the library's private promise.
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
