// Provides a message's text for previews and notifications. These must be shown without waiting for
// the markup parser to load.

import { shorten } from '../../ui/long-text'
import { markup } from '../lazy-modules'
import type { UserNames } from './markup'

/**
 * Matches text that `plainText` may change in a preview.
 *
 * `plainText` leaves an ordinary bare web address as it is, so such an address does not match. An
 * address that may disguise its host does match.
 */
const MAY_HAVE_MARKUP = /[*_~`@[|]|^[#>]|^- |:\/\/[^\s/]*[^\w\s./:-]/m

/**
 * Returns the start of a message's text without its formatting. Until the markup parser has loaded,
 * returns the start as it was typed. Reactive.
 */
export function previewText(
  message: { text: string; mentions?: readonly string[] | undefined },
  names: UserNames,
): string {
  if (markup.module) return markup.module.plainText(message, names)
  const text = shorten(message.text)
  if (MAY_HAVE_MARKUP.test(text)) void markup.load()
  return text
}
