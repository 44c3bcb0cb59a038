// The interface between the chat and its host. The host is either our own page (`page.ts`), or a
// custom element in an application's page (`elements/`).
//
// Components that both hosts share must not touch the URL, the title or the rest of the document.

import type { Conversation, Message, Peer, PendingMessage } from '@synod/sdk'
import type { Feature } from './features'

/** An entry that the application adds to the menu of a message. */
export interface MessageAction {
  label: string
  run(): Promise<void>
}

export interface Host {
  /**
   * The kind of host. Only a `page` lets the user manage the account. A `conversation` host shows
   * no conversation list.
   */
  readonly kind: 'page' | 'chat' | 'conversation'
  /** The key of the user's preferences in `localStorage`. */
  readonly preferencesKey: string
  /**
   * The URL of the page that accepts invitation links. If it is undefined, the chat does not offer
   * invitation links.
   */
  readonly invitationUrl: string | undefined
  /** What the application has switched off. Reactive. */
  readonly hidden?: readonly Feature[]
  /** The list shows only the groups with this tag. Reactive. */
  readonly tag?: string | undefined
  /**
   * Called when the user wants to open a conversation, or to close the open one if `peer` is
   * undefined. If the host agrees, it calls `chat.current.select` at once.
   */
  navigate(peer: Peer | undefined, options: { replace: boolean }): void
  /** Returns the URL of a conversation. */
  linkTo?(peer: Peer): string
  /** Returns whether a field that has just appeared may take the focus. */
  mayTakeFocus(): boolean
  /**
   * Lets the application draw a message until `signal` aborts. If the application draws it, returns
   * the name of the slot that holds the content.
   */
  renderCustom?(message: Message | PendingMessage, signal: AbortSignal): string | undefined
  /** Returns the title that the application gives a conversation, if it does. Reactive. */
  titleOf?(conversation: Conversation): string | undefined
  /** Returns whether the application has put content of its own into a slot. */
  fillsSlot?(name: string): boolean
  actionsFor?(message: Message): MessageAction[]
}
