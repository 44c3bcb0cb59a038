// Downscales photos and strips their metadata, such as place and time, before sending.

/**
 * The most pixels in a photo that is sent. Limiting the area instead of the longer side keeps a
 * panorama sharp.
 */
const PIXELS_MAX = 2560 * 1920
/** The longest side that a canvas can have in every browser. */
const SIDE_PX_MAX = 16_384
const QUALITY = 0.85

/**
 * Re-encodes a JPEG without metadata. Other files and undecodable images are returned unchanged.
 */
export async function stripPhotoMetadata(file: File): Promise<File> {
  if (file.type !== 'image/jpeg') return file
  try {
    const bitmap = await createImageBitmap(file)
    const { width, height } = bitmap
    const scale = Math.min(
      1,
      Math.sqrt(PIXELS_MAX / (width * height)),
      SIDE_PX_MAX / Math.max(width, height),
    )
    const canvas = new OffscreenCanvas(
      Math.max(1, Math.round(width * scale)),
      Math.max(1, Math.round(height * scale)),
    )
    canvas.getContext('2d')?.drawImage(bitmap, 0, 0, canvas.width, canvas.height)
    bitmap.close()
    const blob = await canvas.convertToBlob({ type: file.type, quality: QUALITY })
    return new File([blob], file.name, { type: file.type })
  } catch {
    return file
  }
}
