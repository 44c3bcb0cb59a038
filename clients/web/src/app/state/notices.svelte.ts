// `chat.notices`: failures that the user is told about, and announcements for screen readers.

import { SynodError, type Message, type Problem } from '@synod/sdk'
import type { Chat } from '../chat.svelte'
import { formatProblem, messageSummary } from '../format'
import { t } from '../i18n'

const NOTICE_MS = 10_000
/**
 * If many messages arrive at once, only this many of the first ones are announced to screen
 * readers.
 */
const ANNOUNCED_MAX = 5

export class Notices {
  /** Why an operation failed. */
  text = $state('')
  /** Text for screen readers. */
  announcement = $state('')
  /** Set if the page's content security policy forbids the encryption module. */
  encryptionBlocked = $state.raw<Problem>()
  #noticeTimer: ReturnType<typeof setTimeout> | undefined
  /** The incoming messages that wait to be announced. Several messages can arrive at once. */
  readonly #incoming: Message[] = []

  constructor(private readonly chat: Chat) {
    const { client } = chat
    // Clear the announcement and the text when the session changes, because either may quote a
    // message of the previous user.
    client.on('session', () => (this.announcement = this.text = ''))
    client.on('message', ({ message, own }) => {
      if (!own) this.#announce(message)
    })
    client.on('error', (error) => {
      // Show a `crypto_blocked` error in the encrypted conversations, instead of as a general
      // notice. It affects only those conversations, and it lasts for as long as the page is open.
      if (error instanceof SynodError && error.code === 'crypto_blocked')
        this.encryptionBlocked = error.problem
      else this.showError(error)
    })
  }

  close(): void {
    clearTimeout(this.#noticeTimer)
  }

  /**
   * Watches a call without waiting for it, since it may stay queued while offline. If the call
   * fails at any later time, the failure is shown.
   */
  watch(call: Promise<unknown>): void {
    call.catch((error: unknown) => {
      // `closed` only means that this client was closed. The call stays queued in the storage and
      // the next client sends it, so there is no failure to show.
      if (!(error instanceof SynodError && error.code === 'closed')) this.showError(error)
    })
  }

  /**
   * Runs a call. Returns an error message for display, or an empty string on success. `texts` lets
   * the caller supply its own messages, keyed by error code.
   */
  async attempt(call: () => Promise<unknown>, texts: Record<string, string> = {}): Promise<string> {
    try {
      await call()
      return ''
    } catch (error) {
      return error instanceof SynodError
        ? (texts[error.code] ?? formatProblem(error.problem))
        : String(error)
    }
  }

  /**
   * Shows a `SynodError`, such as a refused request, below the open conversation. Any other error
   * is only logged.
   */
  showError(error: unknown): void {
    if (error instanceof SynodError) this.show(formatProblem(error.problem))
    else console.error('synod:', error)
  }

  /** Shows a text below the open conversation for a while. */
  show(notice: string): void {
    this.text = notice
    clearTimeout(this.#noticeTimer)
    this.#noticeTimer = setTimeout(() => {
      this.text = ''
    }, NOTICE_MS)
  }

  #announce(message: Message): void {
    if (
      message.conversation !== this.chat.current.conversation?.id ||
      !this.chat.current.atEnd ||
      this.#incoming.push(message) > 1
    )
      return
    queueMicrotask(async () => {
      const users = this.#incoming
        .slice(0, ANNOUNCED_MAX)
        .flatMap(({ sender, mentions = [] }) => [sender, ...mentions])
      await this.chat.people.load(users)
      const lines = this.#incoming
        .splice(0)
        .filter(({ conversation }) => conversation === this.chat.current.conversation?.id)
        .slice(0, ANNOUNCED_MAX)
        .map((one) =>
          t('log.announcement', {
            sender: this.chat.nameOf(one.sender),
            text: messageSummary(one, this.chat),
          }),
        )
      this.announcement = lines.join('. ')
    })
  }
}
