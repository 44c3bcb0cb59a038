// Uploads the files of outbox messages in the leader tab, one file of each message at a time.

import type { LiveEvent } from '../core.js'
import { invalid, localProblem, SynodError, type Problem } from '../errors.js'
import { encryptFile, generateFileKey, plaintextSize } from '../keys/file.js'
import type { OutgoingFile, OutgoingMessage } from '../records.js'
import type { RestClient } from '../rest.js'
import type { Store } from '../store.js'
import { attachmentUri, validMediaInfo, type FileToSend } from './uri.js'

const DISCARDED = Symbol('discarded')

/** Converts an entry of `SendOptions.files` to its form in the outbox. */
export function toOutgoingFile(entry: File | FileToSend): OutgoingFile {
  const { file, ...info } = typeof entry === 'object' && 'file' in entry ? entry : { file: entry }
  if (typeof file?.size !== 'number' || typeof file.slice !== 'function')
    throw invalid('files', 'must be files. Wrap bytes in `new File([bytes], name)`')
  return { name: file.name, type: file.type, size: file.size, blob: file, ...validMediaInfo(info) }
}

export class Uploader {
  /** By message id. */
  readonly #running = new Map<string, AbortController>()

  constructor(
    private readonly store: Store,
    private readonly rest: RestClient,
    private readonly emit: (event: LiveEvent) => void,
  ) {}

  /** Cancels the uploads of the messages that are no longer in the outbox. */
  cancelDiscarded(outbox: OutgoingMessage[]): void {
    for (const [id, controller] of this.#running)
      if (!outbox.some((message) => message.id === id)) controller.abort(DISCARDED)
  }

  /** Interrupts all uploads. The next leader resumes them. */
  stop(): void {
    for (const controller of this.#running.values()) controller.abort()
  }

  /**
   * Uploads the remaining files of a message. Returns the problem if an upload failed.
   * `isEncrypted` is called again for each file.
   */
  async upload(message: OutgoingMessage, isEncrypted: () => boolean): Promise<Problem | undefined> {
    const controller = new AbortController()
    this.#running.set(message.id, controller)
    try {
      await this.#checkSizes(message.files, isEncrypted())
      for (const [index, file] of message.files.entries()) {
        if (!file.uri && file.blob)
          await this.#uploadFile(message, index, file.blob, isEncrypted(), controller.signal)
      }
      return undefined
    } catch (error) {
      return error instanceof SynodError ? error.problem : localProblem('internal', String(error))
    } finally {
      this.#running.delete(message.id)
    }
  }

  /**
   * Throws `too_large` if any file of a message exceeds the size limit, so that the message fails
   * before any of its files is uploaded.
   */
  async #checkSizes(files: OutgoingFile[], isEncrypted: boolean): Promise<void> {
    const stored = await this.rest.files.uploadLimit()
    if (stored === undefined) return
    const limit = isEncrypted ? plaintextSize(stored) : stored
    const large = files.find(({ uri, size }) => !uri && size > limit)
    if (!large) return
    throw new SynodError(
      localProblem('too_large', `${large.name} is larger than the limit of ${limit} bytes.`, {
        field: 'files',
        expected: limit,
      }),
    )
  }

  async #uploadFile(
    { id, files }: OutgoingMessage,
    index: number,
    blob: Blob,
    isEncrypted: boolean,
    signal: AbortSignal,
  ): Promise<void> {
    const file = files[index]!
    const onProgress = (fileFraction: number) => {
      const fraction =
        (totalSize(files.slice(0, index)) + fileFraction * file.size) / totalSize(files)
      this.emit({
        kind: 'progress',
        progress: { messageId: id, fraction: fraction || 0, fileIndex: index, fileFraction },
      })
    }
    // Resume an interrupted upload only if its encryption is unchanged: either it uses the same key
    // as before, or it was and still is unencrypted.
    const key = isEncrypted ? file.upload?.key || generateFileKey() : ''
    let at = file.upload?.key === key ? file.upload.at : undefined
    try {
      const path = await this.rest.files.upload(
        key ? encryptFile(blob, key) : blob,
        key ? { name: '', type: '' } : file,
        {
          resumeFrom: at,
          signal,
          onProgress,
          onCreated: (created) =>
            this.store.outbox.saveUploadState(id, index, { at: (at = created), key }),
        },
      )
      await this.store.files.finishUpload(id, index, attachmentUri(path, key, file))
      onProgress(1)
    } catch (error) {
      // If the message was discarded, cancel its upload from this tab too. The tab that discarded
      // the message may not have known of the upload yet, or may have failed to cancel it because
      // it was busy.
      if (signal.reason === DISCARDED && at) void this.rest.files.cancelUpload(at).catch(() => {})
      throw error
    }
  }
}

function totalSize(files: OutgoingFile[]): number {
  return files.reduce((sum, { size }) => sum + size, 0)
}
