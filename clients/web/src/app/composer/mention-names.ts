// Converts mentions between the message's form, `@id`, and the composer's form. Where the interface
// does not show ids, the composer uses `@name` instead.

import { isValidId, MENTIONS_MAX } from '@synod/sdk'
import type { People } from '../people/people.svelte'

export class MentionNames {
  readonly #idsByName = new Map<string, string>()

  constructor(private readonly people: Pick<People, 'showsIds' | 'nameOf'>) {}

  /**
   * Registers a mention of a user, and returns what to write after the `@`. That is the user's
   * name, or their id if another user with the same name is already mentioned.
   */
  add(user: string): string {
    const name = this.people.showsIds ? user : this.people.nameOf(user)
    if ((this.#idsByName.get(name) ?? user) !== user) return user
    this.#idsByName.set(name, user)
    return name
  }

  clear(): void {
    this.#idsByName.clear()
  }

  /** Converts the composer's text to that of a message. */
  toIds(text: string): string {
    return replaceMentions(text, this.#idsByName)
  }

  /**
   * Converts the `@id` mentions in a message's text to the composer's form. The text is left
   * unchanged if `toIds` could not convert it back.
   */
  toNames(text: string, mentions: string[] = []): string {
    this.clear()
    const named = replaceMentions(text, new Map(mentions.map((user) => [user, this.add(user)])))
    if (this.toIds(named) === text) return named
    this.clear()
    return text
  }
}

/**
 * Returns the words of a draft that may be the ids of mentioned users. They have to be guessed from
 * the text, because a draft, unlike a message, has no list of mentions.
 */
export function mentionCandidates(draft: string): string[] {
  const words = draft.match(/(?<=(?<![A-Za-z0-9@/])@)[!-~]{0,254}[A-Za-z0-9]/g) ?? []
  return words.filter(isValidId).slice(0, MENTIONS_MAX)
}

function replaceMentions(text: string, replacements: Map<string, string>): string {
  if (replacements.size === 0) return text
  const words = [...replacements.keys()]
    .sort((one, other) => other.length - one.length)
    .map((word) => word.replace(/[\\^$.*+?()[\]{}|]/g, '\\$&'))
  const mention = new RegExp(`(?<![A-Za-z0-9@/])@(${words.join('|')})(?![A-Za-z0-9])`, 'g')
  return text.replace(mention, (_, word: string) => `@${replacements.get(word)}`)
}
