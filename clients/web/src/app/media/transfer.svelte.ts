// The state of a component's download, and helpers to start one.

import { onDestroy } from 'svelte'
import type { Attachment } from 'svelte/attachments'
import { SynodError, type Client, type DownloadOptions } from '@synod/sdk'
import { saveBlob } from '../../ui/download'
import { formatProblem } from '../format'
import { t } from '../i18n'
import type { AttachedFile } from './files'

/**
 * Runs one download at a time. It must be created while a component initialises, and its download
 * is cancelled when that component is destroyed.
 */
export class Transfer {
  isRunning = $state(false)
  /** From 0 to 1; undefined while nothing is being downloaded. */
  fraction = $state<number>()
  error = $state.raw<unknown>()
  #controller: AbortController | undefined

  constructor() {
    onDestroy(() => this.cancel())
  }

  /** The failure in plain words; empty if there is none. */
  get problem(): string {
    if (!this.error) return ''
    if (!(this.error instanceof SynodError)) return t('media.failed')
    return ['not_found', 'asset_not_accessible'].includes(this.error.code)
      ? t('media.gone')
      : formatProblem(this.error.problem)
  }

  /**
   * Cancels the previous call, runs `call`, and returns whether it succeeded. The signal that
   * `call` receives aborts at the next `run` or `cancel`.
   */
  async run(
    call: (options: DownloadOptions & { signal: AbortSignal }) => Promise<unknown>,
  ): Promise<boolean> {
    this.cancel()
    const { signal } = (this.#controller = new AbortController())
    this.isRunning = true
    this.error = undefined
    try {
      await call({
        signal,
        onProgress: (fraction) => {
          if (!signal.aborted && this.isRunning) this.fraction = fraction
        },
      })
      return !signal.aborted
    } catch (error) {
      if (!signal.aborted) this.error = error
      return false
    } finally {
      if (!signal.aborted) this.#reset()
    }
  }

  cancel(): void {
    this.#controller?.abort()
    this.#reset()
  }

  #reset(): void {
    this.isRunning = false
    this.fraction = undefined
  }
}

/**
 * Downloads a file to the user's disk. The file is never opened in the browser, whatever its type.
 */
export async function saveFile(
  client: Client,
  { uri, name }: AttachedFile,
  options: DownloadOptions,
): Promise<void> {
  saveBlob(await client.files.download(uri, options), name)
}

/**
 * Calls `onNear` when the element first comes within one screen's height of the visible part of the
 * message log.
 */
export function whenNear(onNear: () => void): Attachment {
  return (element) => {
    const observer = new IntersectionObserver(
      (entries) => {
        if (!entries.some(({ isIntersecting }) => isIntersecting)) return
        observer.disconnect()
        onNear()
      },
      { root: element.closest('[role=log]'), rootMargin: '100% 0px' },
    )
    observer.observe(element)
    return () => observer.disconnect()
  }
}
