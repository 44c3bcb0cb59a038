// `chat.notices`: failures that the user is told about, and announcements for screen readers.

import { SynodError, type Message, type Problem } from '@synod/sdk'
import type { Chat } from '../chat.svelte'
import { formatProblem, messageSummary } from '../format'
import { t } from '../i18n'

const NOTICE_MS = 10_000
/** Of a burst of messages, only the first are announced to screen readers. */
const ANNOUNCED_MAX = 5

export class Notices {
  /** Why an operation failed. */
  text = $state('')
  /** Text for screen readers. */
  announcement = $state('')
  /** Set if the page's content security policy forbids the encryption module. */
  encryptionBlocked = $state.raw<Problem>()
  #noticeTimer: ReturnType<typeof setTimeout> | undefined
  /** The messages to announce next, since one delivery can have several. */
  readonly #incoming: Message[] = []

  constructor(private readonly chat: Chat) {
    const { client } = chat
    // Either may quote a message of the previous user.
    client.on('session', () => (this.announcement = this.text = ''))
    client.on('message', ({ message, own }) => {
      if (!own) this.#announce(message)
    })
    client.on('error', (error) => {
      // This lasts as long as the page, and concerns only encrypted conversations, which show it.
      if (error instanceof SynodError && error.code === 'crypto_blocked')
        this.encryptionBlocked = error.problem
      else this.showError(error)
    })
  }

  close(): void {
    clearTimeout(this.#noticeTimer)
  }

  /** Does not wait for a call that is queued while offline, and shows its failure whenever that comes. */
  watch(call: Promise<unknown>): void {
    call.catch((error: unknown) => {
      // The call stays in the storage, and the next client sends it.
      if (!(error instanceof SynodError && error.code === 'closed')) this.showError(error)
    })
  }

  /** Runs a call. Returns an error message for display, or an empty string on success. `texts` has the caller's own, by code. */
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

  /** Shows a refusal below the open conversation, and logs any other failure. */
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
