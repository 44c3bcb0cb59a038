// Turns a photo into an avatar: a small square image without the photo's metadata.

import { AVATAR_BYTES_MAX } from '@synod/sdk'

const SIDE_PX = 256
const QUALITIES = [0.9, 0.75, 0.5, 0.25]

/**
 * A square section of a picture. `zoom` is at least 1. `x` and `y` give the square's position, from
 * 0 (left, top) to 1 (right, bottom).
 */
export interface Crop {
  zoom: number
  x: number
  y: number
}

/** Returns the side of the cropped square, in the picture's pixels. */
export function cropSide({ width, height }: ImageBitmap, { zoom }: Crop): number {
  return Math.min(width, height) / zoom
}

/** Draws the cropped square, scaled to the size of an avatar. */
export function drawAvatar(canvas: HTMLCanvasElement, picture: ImageBitmap, crop: Crop): void {
  canvas.width = canvas.height = SIDE_PX
  const context = canvas.getContext('2d')!
  const side = cropSide(picture, crop)
  context.fillStyle = '#fff' // JPEG has no transparency.
  context.fillRect(0, 0, SIDE_PX, SIDE_PX)
  context.imageSmoothingQuality = 'high'
  context.drawImage(
    picture,
    (picture.width - side) * crop.x,
    (picture.height - side) * crop.y,
    side,
    side,
    0,
    0,
    SIDE_PX,
    SIDE_PX,
  )
}

/** Encodes the canvas with the best quality that the cluster's limit allows; undefined if the browser cannot. */
export async function encodeAvatar(canvas: HTMLCanvasElement): Promise<Blob | undefined> {
  for (const quality of QUALITIES) {
    const image = await new Promise<Blob | null>((resolve) =>
      canvas.toBlob(resolve, 'image/jpeg', quality),
    )
    if (image && image.size <= AVATAR_BYTES_MAX) return image
  }
  return undefined
}
