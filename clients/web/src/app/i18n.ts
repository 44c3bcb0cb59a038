// The texts of the chat page.

import { createTranslator, type Catalogue } from '../i18n'
import english from './locales/en.json'

export const t = createTranslator(
  english,
  import.meta.glob<Catalogue>(['./locales/*.json', '!./locales/en.json'], { import: 'default' }),
)

/**
 * Returns whether the catalogue has a text for `key`. Use it for a key that is computed from
 * external data.
 */
export const isTextKey = (key: string): key is keyof typeof english => Object.hasOwn(english, key)
