// Tests of `completeWebm`, which adds the missing metadata to a WebM file that was written as a
// live stream. The web client's browser tests play real recordings.

import { expect, test } from 'vitest'
import { completeWebm, isLiveWebm } from './webm.js'

const UNKNOWN = '01ffffffffffffff'
/** One audio track, and two clusters at 0 and 1,000 ms whose blocks are not marked as key frames. */
const LIVE = `1a45dfa380 18538067${UNKNOWN} 1654ae6b88 ae86 d78102 838102
  1f43b675${UNKNOWN} e78100 a385 82000000aa  1f43b675${UNKNOWN} e78203e8 a385 82001400bb`.replace(
  /\s/g,
  '',
)

const bytesOf = (hex: string) =>
  Uint8Array.from(hex.match(/../g) ?? [], (byte) => parseInt(byte, 16))
async function complete(hex: string): Promise<string> {
  const blob = await completeWebm(new Blob([bytesOf(hex)]))
  return Array.from(new Uint8Array(await blob.arrayBuffer()), (byte) =>
    byte.toString(16).padStart(2, '0'),
  ).join('')
}

test('a live recording gets sizes, key frames, a duration and an index of its clusters', async () => {
  const completed = await complete(LIVE)
  expect([LIVE, completed].map((hex) => isLiveWebm(bytesOf(hex)))).toEqual([true, false])
  expect(completed).not.toContain(UNKNOWN)
  expect(completed).toMatch(/82000080aa.*82001480bb$/)
  expect(
    new DataView(bytesOf(/44890100000000000008(.{16})/.exec(completed)![1]!).buffer).getFloat64(0),
  ).toBe(1_021)
  const segment = completed.slice(completed.indexOf('1549a966'))
  const indexed = [...segment.matchAll(/f10100000000000006(.{12})/g)].map(([, position]) =>
    segment.slice(2 * parseInt(position!, 16)).slice(0, 8),
  )
  expect(indexed).toEqual(['1f43b675', '1f43b675'])
  expect(await complete(completed)).toBe(completed)
})

test('a recording that is cut off keeps its whole blocks', async () => {
  expect(await complete(LIVE.slice(0, -2))).toMatch(/82000080aa$/)
})

test('no damage makes it fail', async () => {
  for (let at = 0; at < LIVE.length; at += 2) {
    for (const hex of [
      LIVE.slice(0, at),
      ...['00', '01', '80', 'ff'].map((byte) => LIVE.slice(0, at) + byte + LIVE.slice(at + 2)),
    ]) {
      await expect(complete(hex)).resolves.toBeTypeOf('string')
    }
  }
})
