// How an attachment is presented. Its description comes from the sender, so it chooses only the
// layout; the SDK checks the content before anything is shown.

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
/** The ratio of width to height of a picture in an album is kept between these, by cropping it. */
const TILE_RATIO = { min: 0.7, max: 1.8, unknown: 4 / 3 }
/** A picture stays large enough to tap. */
const PICTURE_MIN: FrameSize = { width: 48, height: 48 }
/** A video has room for its controls. */
const VIDEO_MIN: FrameSize = { width: 224, height: 128 }

/** `type` has no parameters. */
export function fileKind(type: string): FileKind {
  if (/^image\/(a?png|jpeg|gif|webp|avif|bmp)$/.test(type)) return 'picture'
  return type.startsWith('video/') ? 'video' : type.startsWith('audio/') ? 'audio' : 'file'
}

export function attachedFile(uri: string, attachments: Attachment[] | undefined): AttachedFile {
  const { name, type, size } = fileMetadata(uri, attachments)
  return { ...mediaInfo(uri), uri, name, size, kind: assetId(uri) ? fileKind(type) : 'link' }
}

/**
 * Returns the space for a picture or video, which is fixed before it loads. It has the content's
 * shape unless that is too thin, or unknown.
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
 * Lays out several pictures as rows that all have the album's width. The pictures of a row have one height, so
 * each takes a share of the width that follows its `ratio` of width to height. `index` is its position in `pictures`.
 */
export function albumRows(pictures: MediaInfo[]): { index: number; ratio: number }[][] {
  const tiles = pictures.map(({ width, height }, index) => {
    const ratio = width && height ? width / height : TILE_RATIO.unknown
    return { index, ratio: Math.min(TILE_RATIO.max, Math.max(TILE_RATIO.min, ratio)) }
  })
  // A wide picture heads an album of three, cropped so that the album is not much higher than wide.
  const hasHead = tiles.length === 3 && tiles[0]!.ratio > 1
  const rows = hasHead ? [[{ ...tiles.shift()!, ratio: TILE_RATIO.max }]] : []
  // Rows of two come first, as many as it takes for the rest to divide by three.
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
