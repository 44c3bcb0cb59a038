// What the chat needs from its surroundings: our own page (`page.ts`), or a custom element in an
// application's page (`elements/`). Shared components leave the URL, the title and the rest of the document alone.

import type { Conversation, Message, Peer, PendingMessage } from '@synod/sdk'
import type { Feature } from './features'

/** An entry that the application adds to the menu of a message. */
export interface MessageAction {
  label: string
  run(): Promise<void>
}

export interface Host {
  /** Only the `page` manages the account. A `conversation` has no list. */
  readonly kind: 'page' | 'chat' | 'conversation'
  /** The key of the user's preferences in `localStorage`. */
  readonly preferencesKey: string
  /** The page that accepts invitation links. Without one, none are offered. */
  readonly invitationUrl: string | undefined
  /** What the application has switched off. Reactive. */
  readonly hidden?: readonly Feature[]
  /** The list shows only the groups with this tag. Reactive. */
  readonly tag?: string | undefined
  /** The user wants to open a conversation, or none. A host that agrees calls `chat.current.select` at once. */
  navigate(peer: Peer | undefined, options: { replace: boolean }): void
  /** Returns the URL of a conversation. */
  linkTo?(peer: Peer): string
  /** Returns whether a field that has just appeared may take the focus. */
  mayTakeFocus(): boolean
  /** Lets the application draw a message until `signal` aborts. Returns the name of its slot, if it does. */
  renderCustom?(message: Message | PendingMessage, signal: AbortSignal): string | undefined
  /** Returns the title that the application gives a conversation, if it does. Reactive. */
  titleOf?(conversation: Conversation): string | undefined
  /** Returns whether the application has put content of its own into a slot. */
  fillsSlot?(name: string): boolean
  actionsFor?(message: Message): MessageAction[]
}
