// Saves files that other people have sent.

/** The browser has begun to read a saved file by then. */
const SAVE_URL_LIFETIME_MS = 30_000

/** Removes the characters that could disguise a file's extension. A name that is too long keeps its end. */
export const safeFileName = (name: string): string =>
  name.replace(/[\p{Cc}\p{Bidi_Control}]/gu, '').slice(-255)

/** Saves a file to the user's disk. It is never opened, whatever its type. */
export function saveBlob(blob: Blob, name: string): void {
  const href = URL.createObjectURL(blob.slice(0, blob.size, 'application/octet-stream'))
  Object.assign(document.createElement('a'), { href, download: name }).click()
  setTimeout(() => URL.revokeObjectURL(href), SAVE_URL_LIFETIME_MS)
}
