// Converts the SDK's records to the plain objects that an application's callbacks and listeners get.
// They are copies, so that the application cannot change the chat's state.

import type { Conversation, Message, Peer, PendingMessage } from '@synod/sdk'
import type * as api from '../../../elements/index'
import type { Chat } from '../chat.svelte'

export const toOpenConversation = (peer: Peer | undefined): api.OpenConversation =>
  peer ? { [peer.kind]: peer.name } : {}

export function toCustomMessage(chat: Chat, message: Message | PendingMessage): api.CustomMessage {
  const { messageId, text, custom = {} } = message
  const sender = 'sender' in message ? message.sender : chat.me
  const system = 'system' in message && message.system === true
  return { messageId, text, sender, system, custom: structuredClone(custom) }
}

export function toChatMessage(chat: Chat, message: Message): api.ChatMessage {
  return {
    ...toCustomMessage(chat, message),
    ...toOpenConversation(message.peer),
    id: `${message.conversation}-${message.seq}`,
    own: message.sender === chat.me,
    unapprovedDevice: message.unapprovedDevice === true,
  }
}

/**
 * Converts a conversation for the application. This is reactive, because the names in the result
 * can change.
 */
export function toChatConversation(chat: Chat, conversation: Conversation): api.ChatConversation {
  const { peer, tags = [], custom = {}, otherMembers = [] } = conversation
  return {
    ...toOpenConversation(peer),
    name: chat.titles.standard(conversation),
    tags: [...tags],
    custom: structuredClone(custom),
    otherMembers: (peer.kind === 'direct' ? [peer.name] : otherMembers).map((userId) => ({
      userId,
      name: chat.nameOf(userId),
    })),
  }
}
