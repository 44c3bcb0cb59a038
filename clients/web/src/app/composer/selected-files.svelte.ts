// The files that the user has chosen for the next message.

import { describeFile, type Client, type FileToSend } from '@synod/sdk'
import { cleanFileName, formatSize } from '../format'
import { t } from '../i18n'
import { stripPhotoMetadata } from './pictures'

/** The most files that the cluster allows in one message. */
const FILES_MAX = 32

export class SelectedFiles {
  items = $state.raw<FileToSend[]>([])
  /** The reasons why some of the files in the last selection were refused. */
  problems = $state.raw<string[]>([])
  /** The number of file selections that are still being checked and measured. */
  #preparing = $state(0)
  #queue = Promise.resolve(true)

  constructor(
    private readonly client: Client,
    private readonly isEncrypted: () => boolean,
  ) {}

  get isPreparing(): boolean {
    return this.#preparing > 0
  }
  get isEmpty(): boolean {
    return this.items.length === 0 && !this.isPreparing
  }

  /** Adds files in order, after those of earlier calls. */
  add(files: File[]): void {
    if (!this.isPreparing) this.problems = []
    this.#preparing += 1
    this.#queue = this.#queue.then(async () => {
      const limit =
        (await this.client.files.sizeLimit({ encrypted: this.isEncrypted() })) ?? Infinity
      for (const file of files) {
        const problem =
          this.items.length < FILES_MAX
            ? await this.#addOne(file, limit)
            : t('files.tooMany', { count: FILES_MAX })
        if (problem && !this.problems.includes(problem) && this.problems.length < FILES_MAX)
          this.problems = [...this.problems, problem]
      }
      this.#preparing -= 1
      return this.problems.length === 0
    })
  }

  /**
   * Resolves once the files added so far have been prepared and put in `items`. The result is true
   * if all of them were accepted.
   */
  prepared(): Promise<boolean> {
    return this.#queue
  }

  remove(item: FileToSend): void {
    this.items = this.items.filter((other) => other !== item)
    this.problems = []
  }

  /** Removes and returns all files. */
  take(): FileToSend[] {
    const { items } = this
    this.items = []
    this.problems = []
    return items
  }

  /** Returns why the file is refused, if it is. */
  async #addOne(original: File, limit: number): Promise<string | undefined> {
    const name = cleanFileName(original.name)
    try {
      // Try to read the file, because a dropped folder looks like a file until it is read.
      await (original.size > 0 ? original.slice(0, 1) : original).arrayBuffer()
      const file = await stripPhotoMetadata(original)
      if (file.size > limit) return t('files.tooLarge', { name, limit: formatSize(limit) })
      const item = await describeFile(file)
      this.items = [...this.items, item]
      return undefined
    } catch {
      return t('files.unreadable', { name })
    }
  }
}
