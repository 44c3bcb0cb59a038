// Keeps a message's mentions in step with its text.

import { MENTIONS_MAX, type Message } from '@synod/sdk'
import { mentionedIn } from '../message/markup'

/**
 * Returns the mentions of a message after its text is changed to `text`, or undefined if they stay
 * the same. `named` lists the members that the new text names.
 *
 * An application can mention a user without naming them in the text. So a mention of a user whom
 * the old text did not name is kept.
 */
export function editedMentions(
  { text: oldText, mentions = [] }: Pick<Message, 'text' | 'mentions'>,
  text: string,
  named: string[],
): string[] | undefined {
  const before = mentionedIn(oldText, mentions)
  const after = mentionedIn(text, mentions)
  const kept = mentions.filter((user) => after.includes(user) || !before.includes(user))
  const edited = [...new Set([...kept, ...named])].slice(0, MENTIONS_MAX)
  return kept.length === mentions.length && edited.length === mentions.length ? undefined : edited
}
