// Downscales photos and strips their metadata, such as place and time, before sending.

const SIDE_PX_MAX = 2560
const QUALITY = 0.85

/**
 * Re-encodes a JPEG without metadata. Other files and undecodable images are returned unchanged.
 */
export async function stripPhotoMetadata(file: File): Promise<File> {
  if (file.type !== 'image/jpeg') return file
  try {
    const bitmap = await createImageBitmap(file)
    const scale = Math.min(1, SIDE_PX_MAX / Math.max(bitmap.width, bitmap.height))
    const canvas = new OffscreenCanvas(Math.round(bitmap.width * scale), Math.round(bitmap.height * scale))
    canvas.getContext('2d')?.drawImage(bitmap, 0, 0, canvas.width, canvas.height)
    bitmap.close()
    const blob = await canvas.convertToBlob({ type: file.type, quality: QUALITY })
    return new File([blob], file.name, { type: file.type })
  } catch {
    return file
  }
}
