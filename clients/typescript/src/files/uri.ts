// Reads and writes the fragment of an attachment's URI. The fragment carries the key of an
// encrypted file, and the dimensions and duration of a picture or recording. The cluster stores a
// fragment without reading it.

/** What a recipient needs to lay out a file before it loads. The sender supplies it, so it may be false. */
export interface MediaInfo {
  /** In pixels. */
  width?: number | undefined
  height?: number | undefined
  durationMs?: number | undefined
  /** The file is a voice note. */
  voice?: boolean | undefined
}

/** A file with its description, for `SendOptions.files`. */
export interface FileToSend extends MediaInfo {
  file: File
}

const parameters = (uri: string) => new URLSearchParams(uri.split('#')[1] ?? '')
const positive = (number: unknown) =>
  typeof number === 'number' && number >= 1 && number < 2 ** 32 ? Math.round(number) : undefined

/** Returns only the fields of `MediaInfo` that are set and valid. */
export function validMediaInfo({ width, height, durationMs, voice }: MediaInfo): MediaInfo {
  const fields = {
    width: positive(width),
    height: positive(height),
    durationMs: positive(durationMs),
    voice: voice === true || undefined,
  }
  return Object.fromEntries(Object.entries(fields).filter(([, value]) => value !== undefined))
}

/**
 * Returns the dimensions and duration that an attachment's URI carries. Each number is either a
 * positive integer or absent.
 */
export function mediaInfo(uri: string): MediaInfo {
  const { width, height, durationMs, voice } = Object.fromEntries(parameters(uri))
  return validMediaInfo({
    width: Number(width),
    height: Number(height),
    durationMs: Number(durationMs),
    voice: voice === 'true',
  })
}

/** Returns the key in an attachment's URI; empty if the file is not encrypted. */
export function fileKey(uri: string): string {
  return parameters(uri).get('key') ?? ''
}

/** Returns whether the file is end-to-end encrypted, and so must be downloaded before it plays. */
export function isEncryptedFile(uri: string): boolean {
  return fileKey(uri) !== ''
}

/**
 * Builds an attachment's URI from an asset's path. The fragment gets `key`, unless it is empty, and
 * the valid fields of `info`.
 */
export function attachmentUri(path: string, key: string, info: MediaInfo): string {
  const fields = Object.entries({ ...(key && { key }), ...validMediaInfo(info) }).map(
    ([name, value]) => `${name}=${value}`,
  )
  return fields.length > 0 ? `${path}#${fields.join('&')}` : path
}
