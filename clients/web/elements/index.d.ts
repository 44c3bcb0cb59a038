// Importing this package defines <synod-chat> and <synod-conversation>. See docs/guides/elements.md.

/** The response of `POST /v1/admin/users/{id}/sessions`. Pass it on whole. */
export interface SessionTokens {
  userId: string
  deviceId: string
  accessToken: string
  refreshToken: string
  expiresAt: string
}

export interface TokenRequest {
  /** The chat is starting, the token expires soon, or the cluster refused it. */
  reason: 'start' | 'expiring' | 'rejected'
  /** A secret that identifies this browser. Most applications ignore it, because the chat sends it itself. */
  installationId: string
}

/**
 * Returns a JWT of an issuer that the cluster trusts, a session from your backend, or `null` if
 * nobody is signed in. If it throws or takes over 30 seconds, it is called again later.
 */
export type TokenProvider = (
  request: TokenRequest,
) => Promise<SessionTokens | string | null> | SessionTokens | string | null

export interface CustomMessage {
  messageId: string
  /** A user id. */
  sender: string
  /** A system message, which only your backend can send. */
  system: boolean
  text: string
  /** The sender chose this data. Never insert it as HTML. */
  custom: Record<string, unknown>
}

/**
 * Returns what to show in place of a message's text: a new node, plain text, or nothing to keep the
 * text, as after an exception. `signal` aborts when the content is removed.
 */
export type CustomRenderer = (
  message: CustomMessage,
  options: { signal: AbortSignal },
) => Node | string | null | undefined | false

/** Names a conversation. If both are set on an element, the one that was set last applies. */
export interface OpenConversation {
  /** The id of a group or channel. */
  group?: string | undefined
  /** The id of the other user. */
  direct?: string | undefined
}

/** A stored message. `group` or `direct` names its conversation. */
export interface ChatMessage extends CustomMessage, OpenConversation {
  /** The id by which the REST API knows it, as in `/v1/messages/{id}`. */
  id: string
  /** This user sent it. */
  own: boolean
  /** It is encrypted, and came from a device that its sender has not approved. It may not be theirs. */
  unapprovedDevice: boolean
}

/** An entry of the list. Either `group` or `direct` is set. */
export interface ChatConversation extends OpenConversation {
  /** The title that it has by default: the name of the group, or of the other user. */
  name: string
  /** The labels that your backend has put on the group. */
  tags: string[]
  /** The group's data. Whoever may update the group can change it. */
  custom: Record<string, unknown>
  /** The people besides this user; empty for a group of more than four. `name` is the id until the profile is known. */
  otherMembers: { userId: string; name: string }[]
}

/** An entry that you add to the menu of a message. */
export interface MessageAction {
  label: string
  /** Called when the user chooses it. An exception is logged. */
  run(): unknown
}

/** What the user has not read. */
export interface Unread {
  messages: number
  conversations: number
  /** The cluster stopped counting, so there may be more. */
  capped: boolean
}

/**
 * A part of the interface that `hide` can switch off. Hiding is not a protection: to forbid something,
 * use the permissions of a managed group, or the cluster's policies.
 */
export type Feature =
  // The composer, its paper clip, its microphone, its emoji, `@all`, and the previews that it adds to links.
  | 'post'
  | 'attach'
  | 'voice'
  | 'emoji'
  | 'mention_all'
  | 'link-preview'
  // The menu of a message. `moderate` is deleting other people's messages, and bans.
  | 'react'
  | 'reply'
  | 'thread'
  | 'copy'
  | 'forward'
  | 'pin'
  | 'edit'
  | 'delete'
  | 'report'
  | 'receipts'
  | 'moderate'
  // The header, and its button for the details.
  | 'header'
  | 'details'
  // The details. `update` is the group's name and picture, and `destroy` deletes the group.
  | 'encrypt'
  | 'invite'
  | 'remove'
  | 'update'
  | 'retention'
  | 'block'
  | 'leave'
  | 'destroy'
  // The lines in the log about any change to the group, or only those about its members.
  | 'notices'
  | 'member-notices'
  // Above the list. `search` is also the search within a conversation.
  | 'new-conversation'
  | 'search'
  | 'filters'
  | 'settings'

/** Each string is also an attribute, such as `user-id`. All can change at any time. */
export interface SynodProperties extends OpenConversation {
  /** The address of a node or of the load balancer, such as `https://chat.example.com`. */
  url?: string | undefined
  /** The element waits until this is set, and reports an error after five seconds. `null` closes the chat. */
  token?: TokenProvider | null | undefined
  /** The signed-in user. Without it, each start and each new `token` function costs a call to find out. */
  userId?: string | undefined
  /** Draws the messages that have `custom` data. */
  renderCustom?: CustomRenderer | null | undefined
  /** The list of `<synod-chat>` shows only the groups with this tag. */
  tag?: string | undefined
  /** The names of the `Feature`s to switch off, separated by spaces: `"voice forward member-notices"`. */
  hide?: string | undefined
  /** Returns the title of a conversation, or nothing to keep its name. */
  conversationTitle?:
    ((conversation: ChatConversation) => string | null | undefined | false) | null | undefined
  /** Returns further entries for the menu of a message. It is called for each message that is shown. */
  messageActions?:
    ((message: ChatMessage) => MessageAction[] | null | undefined | false) | null | undefined
  /** Your page for invitation links, which end in `#invite=TOKEN`. Without it, none are offered. */
  invitationUrl?: string | undefined
  /** The TOKEN of such a link. The element asks whether to join, and then clears it. */
  invitation?: string | undefined
}

export interface SynodElement extends HTMLElement, SynodProperties {
  /**
   * Ends the session of the element's last user, and erases their messages and keys from this browser.
   * Rejects if the element never learned who the user is.
   */
  signOut(): Promise<void>
}

export interface ChatError extends Error {
  /** Such as `signed_out`, `token_unavailable`, `unavailable` or `invalid_request`. */
  readonly code: string
  /** The element tries again by itself. */
  readonly retryable: boolean
}

/**
 * Replaces the texts of all elements. Keys are those of `@synod/elements/en.json`, and values are ICU
 * messages. A missing one is shown in `language` if the elements have that, and otherwise in English.
 * Without this call, they follow the browser's language. `language` also sets plural rules, direction,
 * and the form of dates and numbers. This throws a `RangeError` unless it is a BCP 47 tag.
 */
export function setTexts(texts: Record<string, string>, language?: string): void

declare global {
  interface HTMLElementTagNameMap {
    'synod-chat': SynodElement
    'synod-conversation': SynodElement
  }
  interface GlobalEventHandlersEventMap {
    /** The chat cannot start or connect. `preventDefault` keeps the error out of the console. */
    'synod-error': CustomEvent<ChatError>
    /** The user opened a conversation in `<synod-chat>`, or went back to the list. */
    'synod-open': CustomEvent<OpenConversation>
    /**
     * The unread count has changed; it starts at zero. `<synod-chat>` counts all of the user's conversations
     * that are not muted, and `<synod-conversation>` its own.
     */
    'synod-unread': CustomEvent<Unread>
    /** A message has arrived from another user or device. `<synod-conversation>` reports only its own conversation's. */
    'synod-message': CustomEvent<ChatMessage>
  }
}
