// Tests of the layout of attachments.

import { expect, test } from 'vitest'
import { albumRows, attachedFile, formatPlayTime, frameSize } from './files'

test.each([
  [900, 1600, 225, 400],
  [4000, 1000, 352, 88],
  [100, 80, 100, 80],
  [1, 1, 48, 48],
  [30_000, 2, 352, 48],
  [2, 30_000, 48, 400],
  [0, 5, 352, 264],
])('a picture of %i × %i gets a frame of %i × %i', (width, height, ...expected) => {
  expect(Object.values(frameSize({ width, height }, 'single'))).toEqual(expected)
})

test.each([
  [2, [2]],
  [3, [1, 2]],
  [4, [2, 2]],
  [5, [2, 3]],
  [7, [2, 2, 3]],
])('an album of %i wide pictures has rows of %j, in order', (count, lengths) => {
  const rows = albumRows(Array.from({ length: count }, () => ({ width: 30_000, height: 2 })))
  expect(rows.map((row) => row.length)).toEqual(lengths)
  expect(rows.flat()).toEqual(Array.from({ length: count }, (_, index) => ({ index, ratio: 1.8 })))
})

test('only raster images of this cluster are pictures', () => {
  const asset = '0a'.repeat(16)
  const kindOf = (uri: string, type: string) =>
    attachedFile(uri, [{ asset, name: '', type, size: 1 }]).kind
  expect(
    ['IMAGE/PNG; a=b', 'image/svg+xml', 'text/html', 'audio/webm'].map((type) =>
      kindOf(`/asset/${asset}`, type),
    ),
  ).toEqual(['picture', 'file', 'file', 'audio'])
  expect(kindOf('https://example.org/a.png#type=image/png', 'image/png')).toBe('link')
})

test('playing times have hours only if needed', () => {
  expect([0, 7.9, 600, 3_723].map(formatPlayTime)).toEqual(['0:00', '0:07', '10:00', '1:02:03'])
})
