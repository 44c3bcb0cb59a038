// A message's text for previews and notifications, which must not wait for the parser of formatting.

import { shorten } from '../../ui/long-text'
import { markup } from '../lazy-modules'
import type { UserNames } from './markup'

/**
 * Matches text that `plainText` may change in a preview. A bare web address does not match, because
 * `plainText` leaves it as it is, unless the address may disguise its host.
 */
const MAY_HAVE_MARKUP = /[*_~`@[|]|^[#>]|^- |:\/\/[^\s/]*[^\w\s./:-]/m

/** Returns the start of a text without its formatting, or as it was typed until the parser has loaded. Reactive. */
export function previewText(
  message: { text: string; mentions?: readonly string[] | undefined },
  names: UserNames,
): string {
  if (markup.module) return markup.module.plainText(message, names)
  const text = shorten(message.text)
  if (MAY_HAVE_MARKUP.test(text)) void markup.load()
  return text
}
