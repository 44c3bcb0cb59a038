// What the user can do with a stored message.

import { canForward, type Conversation, type Message } from '@synod/sdk'
import type { Chat } from '../chat.svelte'
import { splitReaction } from './reactions'

/** Returns which entries a message's menu has; undefined if it has no menu. Reactive. */
export function offeredActions(chat: Chat, conversation: Conversation, message: Message) {
  if (message.deleted || conversation.left) return undefined
  const { access } = chat
  const own = message.sender === chat.me
  const hasComposer = access.canWrite(conversation)
  const moderates = access.can(conversation, 'moderate')
  const isReadable = (message.encryption ?? 'opened') === 'opened'
  // Moderators can remove other users' reactions only in a plaintext conversation, because the
  // cluster cannot see the reactions in an encrypted one.
  const hasOthersReactions =
    !conversation.encrypted && message.reactions.some(({ user }) => user !== chat.me)
  const entries = {
    react: mayReact(chat, conversation) && isReadable,
    reply: hasComposer && access.shows('reply'),
    // A user who may only read can still open the thread that a reply is in.
    thread:
      (hasComposer || !!message.thread) &&
      access.shows('thread') &&
      chat.current.threadRoot !== (message.thread ?? message.seq),
    copy: message.text !== '' && access.shows('copy'),
    forward: canForward(message) && access.shows('forward'),
    pin: access.can(conversation, 'pin') && isReadable,
    edit: mayEdit(chat, conversation, message),
    receipts: own && conversation.kind === 'group' && access.shows('receipts'),
    report: !own && access.shows('report'),
    removeReaction: moderates && hasOthersReactions,
    delete: own ? access.can(conversation, 'delete') : moderates,
  }
  const added = chat.host.actionsFor?.(message) ?? []
  return added.length > 0 || Object.values(entries).includes(true)
    ? { ...entries, added }
    : undefined
}

export function mayEdit(
  { me, access }: Chat,
  conversation: Conversation,
  { sender, text, system }: Message,
): boolean {
  return (
    sender === me &&
    text !== '' &&
    !system &&
    access.canWrite(conversation) &&
    access.can(conversation, 'edit')
  )
}

/**
 * Whether the user may react in a conversation. An encrypted reaction is sent as a message, so it
 * also needs the right to post.
 */
export function mayReact({ access }: Chat, conversation: Conversation): boolean {
  return access.can(conversation, 'react') && (!conversation.encrypted || conversation.canPost)
}

export function ownReactions({ me }: Chat, { reactions }: Message): string[] {
  return splitReaction(reactions.find(({ user }) => user === me)?.text ?? '')
}

/**
 * Removes `emoji` from the user's reaction to `message`. If their reaction does not contain
 * `emoji`, replaces the reaction with `emoji`.
 */
export function toggleReaction(chat: Chat, message: Message, emoji: string): void {
  const parts = ownReactions(chat, message)
  const next = parts.includes(emoji) ? parts.filter((part) => part !== emoji).join('') : emoji
  chat.notices.watch(chat.client.messages.react(message, next || null))
}
