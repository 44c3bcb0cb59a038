// Saves files that other people have sent.

/**
 * How long the URL of a saved file stays valid. By then, the browser has begun to read the file.
 */
const SAVE_URL_LIFETIME_MS = 30_000

/**
 * Removes the characters that could disguise a file's extension. If the name is too long, its
 * beginning is cut off and its end is kept.
 */
export const safeFileName = (name: string): string =>
  name.replace(/[\p{Cc}\p{Bidi_Control}]/gu, '').slice(-255)

/** Saves a file to the user's disk. The file is never opened in the browser, whatever its type. */
export function saveBlob(blob: Blob, name: string): void {
  const href = URL.createObjectURL(blob.slice(0, blob.size, 'application/octet-stream'))
  Object.assign(document.createElement('a'), { href, download: name }).click()
  setTimeout(() => URL.revokeObjectURL(href), SAVE_URL_LIFETIME_MS)
}
