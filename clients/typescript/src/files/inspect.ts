// Measures pictures and recordings with the browser's decoders.

import { localProblem, SynodError } from '../errors.js'
import { withSniffedType } from './content-type.js'
import type { FileToSend, MediaInfo } from './uri.js'
import { completeWebm } from './webm.js'

/**
 * The most pixels that a picture may have. This limits memory use: each decoded pixel takes four
 * bytes, however small the file is.
 */
const PIXELS_MAX = 50_000_000
/**
 * How long to wait for a recording's metadata. If a browser only partly supports a format, it may
 * never load the metadata.
 */
const METADATA_TIMEOUT_MS = 3_000

/** A URL that is valid until `release` is called. */
export interface FileUrl {
  url: string
  release(this: void): void
}
/** `width` and `height` are in pixels. */
export interface Picture extends FileUrl {
  width: number
  height: number
}

export function objectUrl(blob: Blob): FileUrl {
  const url = URL.createObjectURL(blob)
  return { url, release: () => URL.revokeObjectURL(url) }
}

export function unsupportedFile(): SynodError {
  return new SynodError(
    localProblem('unsupported_file', 'The file is damaged, or has a format that cannot be shown.'),
  )
}

/**
 * Browsers only: returns a URL that is safe to show in an `<img>` and to open in a tab. Rejects with
 * `unsupported_file` unless the content is a raster image, and with `too_many_pixels` above 50 megapixels.
 */
export async function openPicture(blob: Blob): Promise<Picture> {
  const typed = await withSniffedType(blob)
  if (!typed.type.startsWith('image/')) throw unsupportedFile()
  const { url, release } = objectUrl(typed)
  try {
    // Loading reads only the header. The pixels are decoded when an image is painted.
    const image = new Image()
    await new Promise((onload, reject) =>
      Object.assign(image, { onload, onerror: () => reject(unsupportedFile()), src: url }),
    )
    const { naturalWidth: width, naturalHeight: height } = image
    if (width * height <= PIXELS_MAX) return { url, release, width, height }
    throw new SynodError(
      localProblem('too_many_pixels', 'The picture is too large to be shown.', {
        expected: PIXELS_MAX,
      }),
    )
  } catch (error) {
    release()
    throw error
  }
}

/** Browsers only: adds the dimensions and duration of a picture or recording to a file, if they can be read. */
export async function describeFile(file: File): Promise<FileToSend> {
  if (/^(audio|video)\//.test(file.type))
    return { file, ...(await measureRecording(await withSniffedType(file))) }
  const picture = await openPicture(file).catch(() => undefined)
  picture?.release()
  return { file, width: picture?.width, height: picture?.height }
}

async function measureRecording(blob: Blob): Promise<MediaInfo> {
  if (!/^(audio|video)\//.test(blob.type)) return {}
  const { url, release } = objectUrl(await completeWebm(blob))
  const video = document.createElement('video')
  await new Promise((done) => {
    setTimeout(done, METADATA_TIMEOUT_MS)
    Object.assign(video, { preload: 'metadata', onloadedmetadata: done, onerror: done, src: url })
  })
  const info = {
    width: video.videoWidth,
    height: video.videoHeight,
    durationMs: video.duration * 1_000,
  }
  video.removeAttribute('src')
  video.load()
  release()
  return info
}
