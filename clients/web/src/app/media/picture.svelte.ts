// Loads a picture for a component, and releases its URL.

import { openPicture, type DownloadOptions, type Picture } from '@synod/sdk'
import { Transfer } from './transfer.svelte'

/** Loads one picture at a time. It must be created while a component initialises. */
export class PictureLoader extends Transfer {
  picture = $state.raw<Picture>()

  /** Replaces the picture with the contents that `read` returns, if any. */
  load(read: (options: DownloadOptions) => Promise<Blob | undefined>): void {
    this.picture = undefined
    void this.run(async (options) => {
      const blob = await read(options)
      if (!blob) return
      const picture = await openPicture(blob)
      if (options.signal.aborted) return picture.release()
      options.signal.addEventListener('abort', picture.release)
      this.picture = picture
    })
  }
}
