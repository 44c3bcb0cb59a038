// Importing this package defines <synod-chat> and <synod-conversation>. See docs/guides/elements.md.

/** The response of `POST /v1/admin/users/{id}/sessions`. Pass it to the element unchanged. */
export interface SessionTokens {
  userId: string
  deviceId: string
  accessToken: string
  refreshToken: string
  expiresAt: string
}

export interface TokenRequest {
  /**
   * Why a token is needed: the chat is starting (`start`), the current token expires soon
   * (`expiring`), or the cluster refused it (`rejected`).
   */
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
 * Returns what to show in place of a message's text: a new DOM node, or plain text. If it returns
 * nothing or throws, the message's text is kept. `signal` aborts when the content is removed.
 */
export type CustomRenderer = (
  message: CustomMessage,
  options: { signal: AbortSignal },
) => Node | string | null | undefined | false

/**
 * Names a conversation. If both `group` and `direct` are set on an element, the one that was set
 * last applies.
 */
export interface OpenConversation {
  /** The id of a group or channel. */
  group?: string | undefined
  /** The id of the other user. */
  direct?: string | undefined
}

/** A stored message. `group` or `direct` names its conversation. */
export interface ChatMessage extends CustomMessage, OpenConversation {
  /** The message's id in the REST API, as in `/v1/messages/{id}`. */
  id: string
  /** This user sent it. */
  own: boolean
  /**
   * The message is encrypted, and came from a device that its sender has not approved. It may not
   * really be from that sender.
   */
  unapprovedDevice: boolean
}

/** An entry of the list. Either `group` or `direct` is set. */
export interface ChatConversation extends OpenConversation {
  /** The conversation's default title: the name of the group, or of the other user. */
  name: string
  /** The labels that your backend has put on the group. */
  tags: string[]
  /** The group's data. Whoever may update the group can change it. */
  custom: Record<string, unknown>
  /**
   * The members other than this user. The list is empty for a group of more than four. `name` is
   * the user's id until their profile is known.
   */
  otherMembers: { userId: string; name: string }[]
}

/** An entry that you add to the menu of a message. */
export interface MessageAction {
  label: string
  /** Called when the user chooses this action. If it throws, the exception is logged. */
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
  // Features of the composer: the composer itself, the attachment button, the microphone, the emoji
  // picker, `@all`, and link previews.
  | 'post'
  | 'attach'
  | 'voice'
  | 'emoji'
  | 'mention_all'
  | 'link-preview'
  // Entries in the menu of a message. `moderate` covers deleting other people's messages and
  // banning users.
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
  // Entries in a conversation's details. `update` covers changing the group's name and picture, and
  // `destroy` covers deleting the group.
  | 'encrypt'
  | 'invite'
  | 'remove'
  | 'update'
  | 'retention'
  | 'block'
  | 'leave'
  | 'destroy'
  // The lines in the message log that announce changes to the group. `notices` covers all of them,
  // and `member-notices` only those about members.
  | 'notices'
  | 'member-notices'
  // The controls above the conversation list. `search` also covers the search within a
  // conversation.
  | 'new-conversation'
  | 'search'
  | 'filters'
  | 'settings'

/**
 * Each string property is also an attribute, such as `user-id`. All properties can change at any
 * time.
 */
export interface SynodProperties extends OpenConversation {
  /** The address of a node or of the load balancer, such as `https://chat.example.com`. */
  url?: string | undefined
  /**
   * The callback that provides tokens. The element waits until it is set, and reports an error if
   * that takes more than five seconds. Setting it to `null` closes the chat.
   */
  token?: TokenProvider | null | undefined
  /**
   * The signed-in user. If this is not set, the element needs an extra call to find out who the
   * user is, at each start and for each new `token` function.
   */
  userId?: string | undefined
  /** Draws the messages that have `custom` data. */
  renderCustom?: CustomRenderer | null | undefined
  /**
   * If this is set, the conversation list of `<synod-chat>` shows only the groups that have this
   * tag.
   */
  tag?: string | undefined
  /** The names of the `Feature`s to switch off, separated by spaces: `"voice forward member-notices"`. */
  hide?: string | undefined
  /** Returns the title of a conversation, or nothing to keep its name. */
  conversationTitle?:
    ((conversation: ChatConversation) => string | null | undefined | false) | null | undefined
  /** Returns further entries for the menu of a message. It is called for each message that is shown. */
  messageActions?:
    ((message: ChatMessage) => MessageAction[] | null | undefined | false) | null | undefined
  /**
   * The URL of your page for invitation links. A link is this URL followed by `#invite=TOKEN`. If
   * this is not set, the element does not offer invitation links.
   */
  invitationUrl?: string | undefined
  /**
   * The TOKEN from an invitation link. The element asks the user whether to join, and then clears
   * this property.
   */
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
 * Replaces the texts of all elements. Keys are those of `@synod/elements/en.json`, and values are
 * ICU messages.
 *
 * A text that is missing from `texts` is shown in `language` if the elements include that language,
 * and otherwise in English. Without this call, the elements follow the browser's language.
 *
 * `language` also sets plural rules, text direction, and the format of dates and numbers. This
 * function throws a `RangeError` unless `language` is a BCP 47 tag.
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
     * The unread count has changed. It starts at zero. `<synod-chat>` counts all of the user's
     * conversations that are not muted, and `<synod-conversation>` counts only the conversation
     * that it shows.
     */
    'synod-unread': CustomEvent<Unread>
    /** A message has arrived from another user or device. `<synod-conversation>` reports only its own conversation's. */
    'synod-message': CustomEvent<ChatMessage>
  }
}
