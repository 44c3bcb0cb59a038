// Decides how an attachment is presented. The attachment's description comes from the sender, so it
// is used only to choose the layout. The SDK checks the content before anything is shown.

import { assetId, mediaInfo, type Attachment, type MediaInfo } from '@synod/sdk'
import { fileMetadata } from '../format'

export type FileKind = 'picture' | 'video' | 'audio' | 'file'
export interface AttachedFile extends MediaInfo {
  uri: string
  name: string
  size: number
  kind: FileKind | 'link'
}
/** In CSS pixels. */
export interface FrameSize {
  width: number
  height: number
}

const SINGLE: FrameSize = { width: 352, height: 400 }
/**
 * The limits on a picture's ratio of width to height in an album. A picture outside these limits is
 * cropped.
 */
const TILE_RATIO = { min: 0.7, max: 1.8, unknown: 4 / 3 }
/** The smallest frame for a picture, which is still large enough to tap. */
const PICTURE_MIN: FrameSize = { width: 48, height: 48 }
/** The smallest frame for a video, which still has room for its controls. */
const VIDEO_MIN: FrameSize = { width: 224, height: 128 }

/** Classifies a file by its media type. `type` must have no parameters. */
export function fileKind(type: string): FileKind {
  if (/^image\/(a?png|jpeg|gif|webp|avif|bmp)$/.test(type)) return 'picture'
  return type.startsWith('video/') ? 'video' : type.startsWith('audio/') ? 'audio' : 'file'
}

export function attachedFile(uri: string, attachments: Attachment[] | undefined): AttachedFile {
  const { name, type, size } = fileMetadata(uri, attachments)
  return { ...mediaInfo(uri), uri, name, size, kind: assetId(uri) ? fileKind(type) : 'link' }
}

/**
 * Returns the size of the frame for a picture or video. The size is fixed before the content loads.
 * The frame has the content's aspect ratio, unless that is too thin or is unknown.
 */
export function frameSize({ width, height }: MediaInfo, style: 'single' | 'video'): FrameSize {
  const max = SINGLE
  const min = style === 'video' ? VIDEO_MIN : PICTURE_MIN
  if (!width || !height) return { width: max.width, height: max.width * 0.75 }
  const scale = Math.min(1, max.width / width, max.height / height)
  return {
    width: Math.max(min.width, Math.round(width * scale)),
    height: Math.max(min.height, Math.round(height * scale)),
  }
}

/**
 * Lays out several pictures as rows that all have the album's width.
 *
 * The pictures in a row have the same height, so each takes a share of the width that is
 * proportional to its `ratio` of width to height. `index` is the picture's position in `pictures`.
 */
export function albumRows(pictures: MediaInfo[]): { index: number; ratio: number }[][] {
  const tiles = pictures.map(({ width, height }, index) => {
    const ratio = width && height ? width / height : TILE_RATIO.unknown
    return { index, ratio: Math.min(TILE_RATIO.max, Math.max(TILE_RATIO.min, ratio)) }
  })
  // In an album of three, a wide first picture gets the top row to itself. It is cropped so that
  // the album is not much higher than it is wide.
  const hasHead = tiles.length === 3 && tiles[0]!.ratio > 1
  const rows = hasHead ? [[{ ...tiles.shift()!, ratio: TILE_RATIO.max }]] : []
  // Make rows of two until the number of remaining pictures is divisible by three, and rows of
  // three from then on.
  while (tiles.length > 0) rows.push(tiles.splice(0, tiles.length % 3 === 0 ? 3 : 2))
  return rows
}

const whole = new Intl.NumberFormat(undefined, { useGrouping: false })
const twoDigits = new Intl.NumberFormat(undefined, { minimumIntegerDigits: 2 })

/** Formats a playing time, such as 0:07 or 1:02:03. */
export function formatPlayTime(seconds: number): string {
  const [hours, minutes, rest] = [seconds / 3_600, (seconds / 60) % 60, seconds % 60].map(
    Math.floor,
  ) as [number, number, number]
  const parts =
    hours > 0 ? [whole.format(hours), twoDigits.format(minutes)] : [whole.format(minutes)]
  return [...parts, twoDigits.format(rest)].join(':')
}
