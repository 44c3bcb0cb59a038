// The page's notifications: the browser's permission, the Web Push subscription, their texts, and the
// conversation that a click opens. The SDK's `Notifier` decides when to notify.

import { Notifier, SynodError, type Conversation, type Message } from '@synod/sdk'
import type { Chat } from '../chat.svelte'
import { messageSummary } from '../format'
import { t } from '../i18n'
import { markup } from '../lazy-modules'

/** The service worker opens a new tab with this fragment. */
const LINK = /^#conversation=([0-9a-f]{32})$/
const BODY_LENGTH_MAX = 200

export class Notifications {
  permission = $state<NotificationPermission | 'unsupported'>(currentPermission())
  /** Whether notifications also arrive while the page is closed. */
  push = $state<'off' | 'starting' | 'on' | 'failed'>('off')
  #worker = $state.raw<ServiceWorkerRegistration>()
  /**
   * The conversation whose notification the user has clicked. It is cleared once that conversation
   * is open.
   */
  #clicked = $state(LINK.exec(location.hash)?.[1])

  constructor(private readonly chat: Chat) {
    if (this.#clicked) history.replaceState(null, '', location.pathname)
    if (this.permission === 'unsupported') return
    void navigator.serviceWorker.ready.then((worker) => {
      this.#worker = worker
    })
    navigator.serviceWorker.onmessage = ({ data }) => {
      this.#clicked = data?.openConversation
    }
    // Read the permission again when the page gets the focus, because the user changes it outside
    // the page, in the browser's own interface.
    addEventListener('focus', () => {
      this.permission = currentPermission()
    })
    $effect.root(() => {
      $effect(() => this.#openClicked())
      $effect(() => this.#runNotifier())
      $effect(() => this.#syncPush())
    })
  }

  get enabled(): boolean {
    return this.permission === 'granted' && this.chat.preferences.values.notify
  }

  /**
   * Turns notifications on or off. Turning them on asks the browser for permission, so it must be
   * called in response to a click.
   */
  async setEnabled(notify: boolean): Promise<void> {
    if (notify) this.permission = await Notification.requestPermission()
    this.chat.preferences.set({ notify: notify && this.permission === 'granted' })
  }

  #openClicked(): void {
    const id = this.#clicked
    if (!id || !this.chat.me) return
    void this.chat.connection.online // Offline, a conversation that is not stored opens after the reconnect.
    this.chat.client.inbox.get(id).then(
      (row) => {
        if (this.#clicked !== id) return
        this.#clicked = undefined
        if (row) this.chat.show(row.peer)
      },
      () => {},
    )
  }

  #runNotifier(): (() => void) | undefined {
    if (!this.#worker || this.permission !== 'granted') return undefined
    const notifier = new Notifier(this.chat.client, this.#worker, {
      describe: (message, conversation) =>
        this.enabled ? this.#describe(message, conversation) : undefined,
      onError: (error) => {
        this.permission = currentPermission()
        if (this.permission === 'granted') console.error('synod: cannot show a notification', error)
      },
    })
    const open = $derived(this.chat.current.conversation?.id)
    $effect(() => notifier.setOpen(open))
    return () => notifier.close()
  }

  async #describe(message: Message, conversation: Conversation) {
    // First load the names of the sender and the mentioned users. If no row on the page shows this
    // conversation, nothing else has loaded those names.
    await Promise.all([
      this.chat.people.load([message.sender, ...(message.mentions ?? [])]),
      markup.load(),
    ])
    const text = messageSummary(message, this.chat).slice(0, BODY_LENGTH_MAX)
    const isNamed = conversation.kind === 'group' && !message.system
    const body = !this.chat.preferences.values.notifyWithText
      ? t('notifications.count', { count: Math.max(1, conversation.unread) })
      : isNamed
        ? t('log.announcement', { sender: this.chat.nameOf(message.sender), text })
        : text
    return { title: this.chat.titles.of(conversation), body, icon: '/icon.svg' }
  }

  /**
   * Keeps the Web Push subscription up to date. It subscribes again on each page load and
   * reconnect, because browsers replace subscriptions and an earlier attempt can have failed.
   */
  #syncPush(): void {
    const { client } = this.chat
    const worker = this.#worker
    if (!worker) return
    const isWanted = $derived(this.enabled && this.chat.me !== '')
    $effect(() => {
      if (isWanted && !this.chat.connection.online) return undefined
      let isCurrent = true
      const finish = (push: typeof this.push) => {
        if (isCurrent) this.push = push
      }
      if (isWanted) {
        finish('starting')
        client.push.enable(worker).then(
          () => finish('on'),
          () => finish('failed'),
        )
      } else {
        finish('off')
        // It does no harm if the request to the cluster fails. The cluster then removes the
        // registration as soon as the push service refuses a push for it.
        worker.pushManager
          ?.getSubscription()
          .then(async (subscription) => {
            if (isCurrent && subscription) await client.push.disable(worker)
          })
          .catch((error: unknown) => {
            if (!(error instanceof SynodError || error instanceof DOMException))
              console.error('synod:', error)
          })
      }
      return () => {
        isCurrent = false
      }
    })
  }
}

function currentPermission(): NotificationPermission | 'unsupported' {
  return 'Notification' in globalThis && 'serviceWorker' in navigator
    ? Notification.permission
    : 'unsupported'
}
