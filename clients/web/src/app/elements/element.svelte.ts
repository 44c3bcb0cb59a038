// The custom elements. `elements/index.d.ts` documents their properties and events.

import { mount, unmount } from 'svelte'
import {
  isValidId,
  type Client,
  type Conversation,
  type Message,
  type Peer,
  type PendingMessage,
  type SynodError,
} from '@synod/sdk'
import type * as api from '../../../elements/index'
import { shorten } from '../../ui/long-text'
import { Chat } from '../chat.svelte'
import { parseFeatures } from '../features'
import type { MessageAction } from '../host'
import {
  toChatConversation,
  toChatMessage,
  toCustomMessage,
  toOpenConversation,
} from './application-data'
import { invalid, signedOut } from './credentials'
import ElementRoot from './ElementRoot.svelte'
import { Session } from './session.svelte'

/** The styles of all components, which `vite.elements.config.ts` inserts. */
declare const SYNOD_ELEMENT_STYLES: string

/** Maps each of the element's properties to the name of the attribute that it reflects. */
const ATTRIBUTES = {
  url: 'url',
  userId: 'user-id',
  group: 'group',
  direct: 'direct',
  invitation: 'invitation',
  invitationUrl: 'invitation-url',
  tag: 'tag',
  hide: 'hide',
}
/** The element's properties that have no matching HTML attribute. */
const FUNCTIONS = ['token', 'renderCustom', 'conversationTitle', 'messageActions']
/**
 * If `token` is still not set after this long, the element reports an error. Until then, the
 * application may be signing in.
 */
const TOKEN_WAIT_MS = 5_000

/**
 * The fallback to `Object` lets server-side rendering import this module, although a server has no
 * `HTMLElement`.
 */
const BaseElement = globalThis.HTMLElement ?? Object
let styles: CSSStyleSheet | undefined
let slotCount = 0

abstract class SynodElement extends BaseElement {
  static readonly observedAttributes = Object.values(ATTRIBUTES)
  static {
    for (const [property, attribute] of Object.entries(ATTRIBUTES)) {
      Object.defineProperty(this.prototype, property, {
        get(this: HTMLElement) {
          return this.getAttribute(attribute) || undefined
        },
        set(this: HTMLElement, value?: string | null) {
          if (value) this.setAttribute(attribute, value)
          else this.removeAttribute(attribute)
        },
      })
    }
  }
  declare url: string | undefined
  declare userId: string | undefined
  declare group: string | undefined
  declare direct: string | undefined
  declare invitation: string | undefined
  declare invitationUrl: string | undefined
  declare tag: string | undefined
  declare hide: string | undefined
  renderCustom = $state.raw<api.SynodElement['renderCustom']>()
  conversationTitle = $state.raw<api.SynodElement['conversationTitle']>()
  messageActions = $state.raw<api.SynodElement['messageActions']>()

  protected abstract readonly kind: 'chat' | 'conversation'
  readonly #root = this.attachShadow({ mode: 'open' })
  readonly #session = new Session({
    createChat: (client) => this.#createChat(client),
    onError: (error) => this.#report(error),
  })
  #token: api.SynodElement['token']
  #tokenTimer: ReturnType<typeof setTimeout> | undefined
  /** Reactive copies of the attributes. */
  #tag = $state<string>()
  #hide = $state('')
  readonly #hidden = $derived(parseFeatures(this.#hide))
  /** Which of the properties `group` and `direct` was set last. That one wins if both are set. */
  #latestKind: Peer['kind'] = 'group'
  #unmount: (() => void) | undefined
  #isScheduled = false
  /** The user's last click or move of the focus was in this element. */
  #isInUse = false

  get token() {
    return this.#token
  }
  set token(token) {
    this.#token = token
    this.#schedule()
  }

  async signOut(): Promise<void> {
    await this.#session.signOut()
  }

  connectedCallback(): void {
    // If a property was set before the element was defined, it is an own property that shadows the
    // class's accessor. Delete it and set it again, so that the setter runs.
    for (const name of [...Object.keys(ATTRIBUTES), ...FUNCTIONS]) {
      if (!Object.hasOwn(this, name)) continue
      const value = Reflect.get(this, name)
      Reflect.deleteProperty(this, name)
      Reflect.set(this, name, value)
    }
    this.#schedule()
  }

  disconnectedCallback(): void {
    this.#schedule()
  }

  attributeChangedCallback(name: string, _old: string | null, value: string | null): void {
    if (value && (name === 'group' || name === 'direct')) this.#latestKind = name
    this.#schedule()
  }

  /**
   * Schedules an update in a microtask. Changes that are made together therefore apply together,
   * and moving the element within the document does not restart the chat.
   */
  #schedule(): void {
    if (this.#isScheduled) return
    this.#isScheduled = true
    queueMicrotask(() => {
      this.#isScheduled = false
      this.#update()
    })
  }

  #update(): void {
    const session = this.#session
    clearTimeout(this.#tokenTimer)
    this.#tag = this.tag
    this.#hide = this.hide ?? ''
    if (!this.isConnected) {
      session.stop()
      this.#unmount?.()
      this.#unmount = undefined
      return
    }
    this.#unmount ??= this.#mount()
    const { url = '', userId, token } = this
    const peer = this.#peer()
    if (token === null) return session.stop(signedOut())
    if (token === undefined && !this.hasAttribute('token')) {
      const rule =
        'has not been set. It is a function, so HTML from a server cannot carry it: set the property in the browser, in React through a ref'
      this.#tokenTimer = setTimeout(() => session.stop(invalid('token', rule)), TOKEN_WAIT_MS)
      return session.stop()
    }
    if (typeof token !== 'function')
      return session.stop(invalid('token', 'must be a function, set as a property of the element'))
    if (peer && !isValidId(peer.name)) return session.stop(invalid(peer.kind, 'must be an id'))
    if (!peer && this.kind === 'conversation')
      return session.stop(invalid('group', 'or "direct" must name the conversation'))
    session.configure({ url, userId, token })
    if (session.chat) this.#select(session.chat)
  }

  #mount(): () => void {
    if (!styles) {
      styles = new CSSStyleSheet()
      styles.replaceSync(SYNOD_ELEMENT_STYLES)
    }
    this.#root.adoptedStyleSheets = [styles]
    const component = mount(ElementRoot, {
      target: this.#root,
      props: { session: this.#session, onUnread: (unread) => this.#emit('synod-unread', unread) },
    })
    const mounted = new AbortController()
    const { signal } = mounted
    const trackUse = (event: Event) => {
      this.#isInUse = event.composedPath().includes(this)
    }
    for (const type of ['pointerdown', 'focusin'])
      document.addEventListener(type, trackUse, { signal, capture: true })
    for (const type of ['keydown', 'keypress', 'keyup'] as const)
      this.addEventListener(type, keepTypingInside, { signal })
    return () => {
      mounted.abort()
      this.#isInUse = false
      void unmount(component)
    }
  }

  #peer(): Peer | undefined {
    const kind = ([this.#latestKind, 'group', 'direct'] as const).find((one) => this[one])
    return kind && { kind, name: this[kind]! }
  }

  #select(chat: Chat): void {
    chat.invitation = this.invitation ?? ''
    chat.current.select(this.#peer())
  }

  #createChat(client: Client): Chat {
    const invitationUrl = () => this.invitationUrl
    const hidden = () => this.#hidden
    const tag = () => this.#tag
    const chat: Chat = new Chat(client, {
      kind: this.kind,
      preferencesKey: `synod preferences ${this.url} ${client.userId}`,
      get invitationUrl() {
        return invitationUrl()
      },
      get hidden() {
        return hidden()
      },
      get tag() {
        return tag()
      },
      navigate: (peer) => this.#navigate(chat, peer),
      mayTakeFocus: () => this.#isInUse,
      renderCustom: (message, signal) => this.#renderCustom(chat, message, signal),
      titleOf: (conversation) => this.#titleOf(chat, conversation),
      fillsSlot: (name) => [...this.children].some(({ slot }) => slot === name),
      actionsFor: (message) => this.#actionsFor(chat, message),
    })
    client.on('message', ({ message }) => {
      const isShown = this.kind === 'chat' || message.conversation === chat.current.conversation?.id
      if (isShown && chat === this.#session.chat)
        this.#emit('synod-message', toChatMessage(chat, message))
    })
    this.#select(chat)
    return chat
  }

  #navigate(chat: Chat, peer: Peer | undefined): void {
    if (chat !== this.#session.chat) return
    this.invitation = undefined
    if (this.kind === 'conversation') return
    const detail = toOpenConversation(peer)
    this.group = detail.group
    this.direct = detail.direct
    this.#select(chat)
    this.#emit('synod-open', detail)
  }

  #emit<Type extends 'synod-open' | 'synod-message' | 'synod-unread'>(
    type: Type,
    detail: HTMLElementEventMap[Type]['detail'],
  ): void {
    this.dispatchEvent(new CustomEvent(type, { detail, bubbles: true }))
  }

  #titleOf(chat: Chat, conversation: Conversation): string | undefined {
    try {
      const title = this.conversationTitle?.(toChatConversation(chat, conversation))
      if (title && typeof title !== 'string') throw new TypeError('it must return a string')
      return title ? shorten(title) : undefined
    } catch (error) {
      console.error('synod: conversationTitle failed, so the name is shown', error)
      return undefined
    }
  }

  #actionsFor(chat: Chat, message: Message): MessageAction[] {
    try {
      const actions = this.messageActions?.(toChatMessage(chat, message)) || []
      return actions.map((action) => ({
        label: String(action.label),
        run: async () => void (await action.run()),
      }))
    } catch (error) {
      console.error('synod: messageActions failed, so the menu has only its own entries', error)
      return []
    }
  }

  /**
   * Lets the application render a message. The content becomes a child of the element, outside the
   * shadow root, so that the application's styles apply to it.
   */
  #renderCustom(chat: Chat, message: Message | PendingMessage, signal: AbortSignal) {
    try {
      const content = this.renderCustom?.(toCustomMessage(chat, message), { signal })
      if (!content) return undefined
      if (typeof content !== 'string' && !content.nodeType)
        throw new TypeError('renderCustom must return a DOM node, not a promise or JSX')
      const wrapper = document.createElement('div')
      wrapper.slot = `custom-${++slotCount}`
      wrapper.append(content)
      this.append(wrapper)
      signal.addEventListener('abort', () => wrapper.remove())
      return wrapper.slot
    } catch (error) {
      console.error('synod: renderCustom failed, so the text of the message is shown', error)
      return undefined
    }
  }

  #report(error: SynodError): void {
    const event = new CustomEvent('synod-error', { detail: error, bubbles: true, cancelable: true })
    if (this.dispatchEvent(event) && error.code !== 'signed_out')
      console.error(`synod: <${this.localName}>: ${error.message} (${error.code})`)
  }
}

/**
 * Keeps key events from typing inside the chat from reaching the application.
 *
 * The application would see the custom element as the event's target, not a text field, so it would
 * mistake the typing for its own keyboard shortcuts.
 */
function keepTypingInside(event: KeyboardEvent): void {
  const [target] = event.composedPath()
  const isOwnField =
    target !== event.target && target instanceof Element && target.matches('input, textarea')
  const isCommand = event.ctrlKey || event.metaKey || ['Escape', 'Tab'].includes(event.key)
  if (isOwnField && !isCommand) event.stopPropagation()
}

export class ChatElement extends SynodElement implements api.SynodElement {
  protected readonly kind = 'chat'
}

export class ConversationElement extends SynodElement implements api.SynodElement {
  protected readonly kind = 'conversation'
}
