// Files to attach. They are generated, so that the tests need no encoder and no large files.

import { crc32, deflateSync } from 'node:zlib'

/** A picture of one pixel. */
export const DOT = Buffer.from(
  'iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mNk+M9QDwADhgGAWjR9awAAAABJRU5ErkJggg==',
  'base64',
)

/** Returns a picture with a gradient and a border, drawn by the page's browser. */
export async function drawPicture(page, width, height, type = 'image/png') {
  const url = await page.evaluate(
    ([width, height, type]) => {
      const canvas = Object.assign(document.createElement('canvas'), { width, height })
      const context = canvas.getContext('2d', { alpha: false })
      const gradient = context.createLinearGradient(0, 0, 0, height)
      for (const [at, color] of ['#3b7fc4', '#f3b562', '#2f6b4f'].entries())
        gradient.addColorStop(at / 2, color)
      Object.assign(context, {
        fillStyle: gradient,
        strokeStyle: '#b03a48',
        lineWidth: Math.min(width, height) / 20,
      })
      context.fillRect(0, 0, width, height)
      context.strokeRect(0, 0, width, height)
      return canvas.toDataURL(type)
    },
    [width, height, type],
  )
  return Buffer.from(url.split(',')[1], 'base64')
}

/** Returns a valid PNG file that is small in bytes but has a very large number of pixels. */
export function pixelBomb(side) {
  const chunk = (type, data) => {
    const body = Buffer.concat([Buffer.from(type), data])
    return Buffer.concat([uint32(data.length), body, uint32(crc32(body))])
  }
  const header = Buffer.concat([uint32(side), uint32(side), Buffer.from([1, 0, 0, 0, 0])])
  const rows = deflateSync(Buffer.alloc(side * (1 + Math.ceil(side / 8))), { level: 1 })
  return Buffer.concat([
    DOT.subarray(0, 8),
    chunk('IHDR', header),
    chunk('IDAT', rows),
    chunk('IEND', Buffer.alloc(0)),
  ])
}

/**
 * Returns a seekable WebM video of 320 × 180 pixels and about `bytes` bytes. It has one key frame for
 * each second, which is the VP8 frame of a WebP picture, padded with zeros.
 */
export async function makeVideo(page, seconds, bytes) {
  const webp = await drawPicture(page, 320, 180, 'image/webp')
  const start = webp.indexOf('VP8 ') + 8
  const picture = webp.subarray(start, start + webp.readUInt32LE(start - 4))
  const frame = Buffer.concat([picture], Math.max(picture.length, Math.floor(bytes / seconds)))
  const duration = Buffer.alloc(8)
  duration.writeDoubleBE(seconds * 1_000)
  const info = ebml('1549a966', ebml('2ad7b1', 1_000_000), ebml('4489', duration))
  const video = ebml('e0', ebml('b0', 320), ebml('ba', 180))
  const tracks = ebml(
    '1654ae6b',
    ebml(
      'ae',
      ebml('d7', 1),
      ebml('73c5', 1),
      ebml('83', 1),
      ebml('23e383', 1e9),
      ebml('86', 'V_VP8'),
      video,
    ),
  )
  const times = Array.from({ length: seconds }, (_, second) => second * 1_000)
  const clusters = times.map((time) =>
    ebml('1f43b675', ebml('e7', time), ebml('a3', Buffer.from([0x81, 0, 0, 0x80]), frame)),
  )
  const cues = (first) =>
    ebml(
      '1c53bb6b',
      ...times.map((time, at) => {
        return ebml(
          'bb',
          ebml('b3', time),
          ebml('b7', ebml('f7', 1), ebml('f1', first + at * clusters[0].length)),
        )
      }),
    )
  const segment = ebml(
    '18538067',
    info,
    tracks,
    cues(info.length + tracks.length + cues(0).length),
    ...clusters,
  )
  return Buffer.concat([
    ebml('1a45dfa3', ebml('4282', 'webm'), ebml('4287', 2), ebml('4285', 2)),
    segment,
  ])
}

function uint32(number) {
  const bytes = Buffer.alloc(4)
  bytes.writeUInt32BE(number)
  return bytes
}

/** Encodes an element of a WebM file. Sizes and numbers have a fixed width, so that offsets can be computed. */
function ebml(id, ...parts) {
  const body = parts.map((part) =>
    typeof part === 'number' ? uint32(part) : typeof part === 'string' ? Buffer.from(part) : part,
  )
  return Buffer.concat([
    Buffer.from(`${id}08`, 'hex'),
    uint32(body.reduce((size, { length }) => size + length, 0)),
    ...body,
  ])
}
