// Link previews: a title, a description and a thumbnail of a page that a message links to.
//
// The sender asks the cluster for a preview and attaches it to the message. Readers fetch nothing, so the
// linked site does not learn who has read the message. The limits are those of chat/src/limits.rs.

import { invalid } from './errors.js'
import { openPicture } from './files/inspect.js'
import { limitGraphemes } from './text.js'

/**
 * A preview of a linked page. The sender supplies it, so nothing proves that it matches the page.
 *
 * Show it together with the host of `url`, and only while the message's text contains that link.
 */
export interface LinkPreview {
  /** Starts with `http://` or `https://`. At most 2,048 bytes. */
  url: string
  /** At most 512 bytes. */
  title?: string | undefined
  /** At most 512 bytes. */
  description?: string | undefined
  /** A `data:` URL of a PNG, JPEG or WebP thumbnail of at most 8 KiB. See also `previewImage`. */
  image?: string | undefined
}

const URL_LENGTH_MAX = 2_048
const TEXT_LENGTH_MAX = 512
const IMAGE_BYTES_MAX = 8 << 10
/**
 * The sizes to try for the longer side of a thumbnail, in pixels. The first size whose result fits
 * `IMAGE_BYTES_MAX` is used.
 */
const THUMBNAIL_SIDES = [192, 128, 64]
const DATA_URL = /^data:(image\/(?:png|jpeg|webp));base64,([A-Za-z0-9+/]+={0,2})$/

/** @internal Returns the bytes of a `data:` URL of a picture; undefined for anything else. */
export function decodeImage(
  image: unknown,
): { type: string; bytes: Uint8Array<ArrayBuffer> } | undefined {
  const [, type, base64] = (typeof image === 'string' && DATA_URL.exec(image)) || []
  try {
    if (type && base64)
      return { type, bytes: Uint8Array.from(atob(base64), (char) => char.charCodeAt(0)) }
  } catch {
    // `atob` throws if the base64 padding is wrong.
  }
  return undefined
}

/**
 * @internal Returns the `data:` URL of a thumbnail. Returns undefined if the thumbnail is too
 * large, or is not a PNG, JPEG or WebP file.
 */
export function encodeImage(bytes: Uint8Array): string | undefined {
  if (bytes.length > IMAGE_BYTES_MAX) return undefined
  const text = String.fromCharCode(...bytes)
  const signatures = {
    png: text.startsWith('\x89PNG'),
    jpeg: text.startsWith('\xff\xd8\xff'),
    webp: text.startsWith('RIFF') && text.startsWith('WEBP', 8),
  }
  const [format] = Object.entries(signatures).find(([, matches]) => matches) ?? []
  return format && `data:image/${format};base64,${btoa(text)}`
}

/**
 * Returns a preview's thumbnail as a blob that can be passed to `openPicture`. Use it on pages
 * whose content security policy forbids `data:` URLs.
 */
export function previewImage({ image }: LinkPreview): Blob | undefined {
  const decoded = decodeImage(image)
  return decoded && new Blob([decoded.bytes], { type: decoded.type })
}

/**
 * @internal Removes from a received preview whatever the cluster would refuse. The client has to do
 * this itself, because the cluster cannot check a preview that is inside a ciphertext.
 */
export function boundLinkPreview(preview: LinkPreview | undefined): LinkPreview | undefined {
  const { url, title, description, image } = preview ?? {}
  if (typeof url !== 'string' || url.length > URL_LENGTH_MAX || !/^https?:\/\//i.test(url))
    return undefined
  const text = (value: unknown) =>
    (typeof value === 'string' && limitGraphemes(value.slice(0, TEXT_LENGTH_MAX))) || undefined
  const isSmall = typeof image === 'string' && image.length <= 2 * IMAGE_BYTES_MAX
  const decoded = isSmall ? decodeImage(image) : undefined
  return {
    url,
    title: text(title),
    description: text(description),
    image: decoded && encodeImage(decoded.bytes),
  }
}

/**
 * @internal Validates a preview that the caller wants to send, and returns it in the form in which
 * recipients will see it.
 */
export function checkLinkPreview(preview: LinkPreview | undefined): LinkPreview | undefined {
  if (preview === undefined) return undefined
  const bounded = boundLinkPreview(preview)
  if (!bounded)
    throw invalid('linkPreview.url', 'must be an http or https URL of at most 2,048 bytes')
  if (preview.image && !bounded.image)
    throw invalid(
      'linkPreview.image',
      'must be a data: URL of a PNG, JPEG or WebP file of at most 8 KiB',
    )
  return {
    ...bounded,
    title: cutToBytes(bounded.title),
    description: cutToBytes(bounded.description),
  }
}

/**
 * Truncates a text to `TEXT_LENGTH_MAX` bytes of UTF-8. The cluster's limit is in bytes, and one
 * character takes up to four.
 */
function cutToBytes(text: string | undefined): string | undefined {
  if (!text) return undefined
  // `encodeInto` stops before a character that does not fit.
  return text.slice(0, new TextEncoder().encodeInto(text, new Uint8Array(TEXT_LENGTH_MAX)).read)
}

/**
 * @internal Shrinks a page's picture, which can be as large as a megabyte, to a thumbnail.
 *
 * In a runtime without a canvas, such as Node.js, the picture cannot be shrunk, so it is kept only
 * if it is already small enough.
 */
export async function toThumbnail(image: string | undefined): Promise<string | undefined> {
  const decoded = decodeImage(image)
  if (!decoded || typeof OffscreenCanvas === 'undefined' || typeof Image === 'undefined')
    return decoded && encodeImage(decoded.bytes)
  const picture = await openPicture(new Blob([decoded.bytes])).catch(() => undefined)
  if (!picture) return undefined
  try {
    const source = Object.assign(new Image(), { src: picture.url })
    await source.decode()
    for (const side of THUMBNAIL_SIDES) {
      const scale = Math.min(1, side / Math.max(picture.width, picture.height))
      const [width = 1, height = 1] = [picture.width, picture.height].map((length) =>
        Math.ceil(length * scale),
      )
      const canvas = new OffscreenCanvas(width, height)
      const context = canvas.getContext('2d')!
      // JPEG has no transparency, and would make a transparent background black.
      context.fillStyle = 'white'
      context.fillRect(0, 0, width, height)
      context.drawImage(source, 0, 0, width, height)
      const blob = await canvas.convertToBlob({ type: 'image/jpeg', quality: 0.7 })
      const thumbnail = encodeImage(new Uint8Array(await blob.arrayBuffer()))
      if (thumbnail) return thumbnail
    }
  } catch {
    // The picture is damaged, so the preview gets no thumbnail.
  } finally {
    picture.release()
  }
  return undefined
}
