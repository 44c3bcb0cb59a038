// Identifies pictures, audio and video by their first bytes.
//
// A blob URL has the origin of the page, so a blob whose type is HTML or SVG could run a script
// when it is opened. The client therefore never takes a blob's type from the sender. Playlist
// formats are deliberately not recognised, because a media player would fetch the addresses in a
// playlist.

export const UNKNOWN_TYPE = 'application/octet-stream'
/** How many bytes `sniffType` reads from the start of a file. */
export const SNIFF_BYTES = 16

/**
 * The signatures of the recognised formats. A container format that may hold either audio or video
 * is listed as video.
 */
const SIGNATURES: [RegExp, string][] = [
  /* eslint-disable no-control-regex -- These patterns match bytes, not text. */
  [/^\x89PNG\r\n\x1a\n/, 'image/png'],
  [/^\xff\xd8\xff/, 'image/jpeg'],
  [/^GIF8[79]a/, 'image/gif'],
  [/^RIFF.{4}WEBP/s, 'image/webp'],
  [/^.{4}ftypavi[fs]/s, 'image/avif'],
  [/^BM.{4}\0{4}/s, 'image/bmp'],
  [/^\x1a\x45\xdf\xa3/, 'video/webm'],
  [/^\0.{3}(ftyp|moov|free|wide)/s, 'video/mp4'],
  [/^OggS\0/, 'audio/ogg'],
  [/^RIFF.{4}WAVE/s, 'audio/wav'],
  [/^fLaC/, 'audio/flac'],
  [/^\xff[\xf0\xf1\xf8\xf9]/, 'audio/aac'],
  [/^(ID3[\x02-\x04]|\xff[\xe2\xe3\xf2-\xf5\xfa-\xfd])/, 'audio/mpeg'],
  /* eslint-enable no-control-regex */
]

/** Returns the media type of the content, or `UNKNOWN_TYPE`. */
export async function sniffType(blob: Blob): Promise<string> {
  const head = String.fromCharCode(
    ...new Uint8Array(await blob.slice(0, SNIFF_BYTES).arrayBuffer()),
  )
  return SIGNATURES.find(([signature]) => signature.test(head))?.[1] ?? UNKNOWN_TYPE
}

/** Returns the same bytes with the type that `sniffType` finds. */
export async function withSniffedType(blob: Blob): Promise<Blob> {
  return blob.slice(0, blob.size, await sniffType(blob))
}
