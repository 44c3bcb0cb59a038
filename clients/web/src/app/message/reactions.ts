// Splits an imported reaction into its emoji. A user can have only one reaction to a message, so if
// they had several in the source system, the import joins them into one text.

/**
 * `splitReaction` does not split a text that is longer than this. The cluster limits a reaction to
 * 64 bytes.
 */
const REACTION_LENGTH_MAX = 64
const NAMED_EMOJI = /(:[^:\s]+:)/
const EMOJI = /[\p{Extended_Pictographic}\p{Regional_Indicator}]|\u20e3/u
const graphemes = new Intl.Segmenter()

/** Returns the distinct emoji and `:names:` of a reaction. Any other text stays whole. */
export function splitReaction(text: string): string[] {
  if (text.length > REACTION_LENGTH_MAX) return [text]
  const parts = text
    .split(NAMED_EMOJI)
    .flatMap((part) =>
      NAMED_EMOJI.test(part) ? part : [...graphemes.segment(part)].map(({ segment }) => segment),
    )
  return parts.every((part) => NAMED_EMOJI.test(part) || EMOJI.test(part))
    ? [...new Set(parts)]
    : [text]
}
