// Adds the missing metadata to WebM files that were written as a live stream, as `MediaRecorder`
// writes them. This is called completing the file.
//
// Such a file has no sizes, duration or index, and Firefox does not mark its audio frames as key
// frames. Firefox cannot seek in such audio, and Chromium fails to play it. The element ids in this
// module are those of RFC 9559.

/** How many bytes from the start of a file `isLiveWebm` needs. */
export const WEBM_HEAD_BYTES = 128
/**
 * The largest file that `completeWebm` rewrites. The work is done in memory, so a larger file is
 * left as it is.
 */
export const COMPLETED_BYTES_MAX = 256 << 20

const ID = {
  ebml: 0x1a45dfa3,
  segment: 0x18538067,
  info: 0x1549a966,
  timestampScale: 0x2ad7b1,
  duration: 0x4489,
  tracks: 0x1654ae6b,
  trackEntry: 0xae,
  trackNumber: 0xd7,
  trackType: 0x83,
  cluster: 0x1f43b675,
  timestamp: 0xe7,
  simpleBlock: 0xa3,
  blockGroup: 0xa0,
  block: 0xa1,
  referenceBlock: 0xfb,
  cues: 0x1c53bb6b,
  cuePoint: 0xbb,
  cueTime: 0xb3,
  cueTrackPositions: 0xb7,
  cueTrack: 0xf7,
  cueClusterPosition: 0xf1,
}
const VIDEO_TRACK = 1
const AUDIO_TRACK = 2
const KEY_FRAME = 0x80
/** RFC 8794, section 7.2. */
const NUMBER_BYTES_MAX = 8
/**
 * These limits bound the work that a hostile file can cause. Even hours of recording stay below
 * them.
 */
const CLUSTERS_MAX = 10_000
const ELEMENTS_MAX = 1_000_000

type Bytes = Uint8Array<ArrayBuffer>
/**
 * A WebM element. `start`, `body` and `end` are offsets in the file. `end` is infinite if the
 * element's size is unknown.
 */
interface Element {
  id: number
  start: number
  body: number
  end: number
}
/**
 * A WebM cluster, which is a group of consecutive blocks. `keyTime` is the time of its first key
 * frame in the track that is indexed.
 */
interface Cluster {
  body: number
  end: number
  time: number
  keyTime?: number
}

/** Returns whether a file that starts with these bytes is WebM of unknown length. */
export function isLiveWebm(head: Bytes): boolean {
  const header = readElement(head, 0)
  const segment = header?.id === ID.ebml ? readElement(head, header.end) : undefined
  return segment?.id === ID.segment && segment.end === Infinity
}

/**
 * If the file is a live WebM stream, returns it with sizes, a duration and an index added. Returns
 * any other file as it is.
 */
export async function completeWebm(blob: Blob): Promise<Blob> {
  if (
    blob.size > COMPLETED_BYTES_MAX ||
    !isLiveWebm(new Uint8Array(await blob.slice(0, WEBM_HEAD_BYTES).arrayBuffer()))
  )
    return blob
  const parts = rewrite(new Uint8Array(await blob.arrayBuffer()))
  return parts ? new Blob(parts, { type: blob.type }) : blob
}

function rewrite(bytes: Bytes): Bytes[] | undefined {
  const header = readElement(bytes, 0)!
  const clusters: Cluster[] = []
  const trackTypes = new Map<number, number>()
  let tracks: Element | undefined
  let indexedTrack = 0
  let scaleNs = 1_000_000
  let duration = 0
  const reader = new ElementReader(bytes)
  const numberIn = (parent: Element, id: number) => {
    const found = reader.findChild(parent, id)
    return found && readNumber(bytes, found.body, found.end)
  }
  for (const element of reader.elements(readElement(bytes, header.end)!.body, bytes.length)) {
    const cluster = clusters.at(-1)
    if (element.id === ID.info) {
      scaleNs = numberIn(element, ID.timestampScale) ?? scaleNs
    } else if (element.id === ID.tracks) {
      if (tracks) return undefined
      tracks = element
      for (const entry of reader.elements(element.body, element.end)) {
        if (entry.id !== ID.trackEntry) continue
        const track = numberIn(entry, ID.trackNumber) ?? 0
        const type = numberIn(entry, ID.trackType) ?? 0
        // Every recorder writes a block's track number in one byte, so larger numbers are not
        // supported.
        if (track > 0x7f) return undefined
        trackTypes.set(track, type)
        if (!indexedTrack || type === VIDEO_TRACK) indexedTrack = track
      }
    } else if (element.id === ID.cluster) {
      if (clusters.push({ body: element.body, end: element.body, time: 0 }) > CLUSTERS_MAX)
        return undefined
    } else if (cluster && element.id === ID.timestamp) {
      cluster.time = readNumber(bytes, element.body, element.end)
    } else if (cluster && (element.id === ID.simpleBlock || element.id === ID.blockGroup)) {
      const isSimple = element.id === ID.simpleBlock
      const block = isSimple ? element : reader.findChild(element, ID.block)
      if (!block || block.end - block.body < 4) return undefined
      // A block starts with its track number, a signed time relative to the start of its WebM
      // cluster, and flags.
      const track = bytes[block.body]! & 0x7f
      const flagsAt = block.body + 3
      const time = cluster.time + ((readNumber(bytes, block.body + 1, flagsAt) << 16) >> 16)
      if (isSimple && trackTypes.get(track) === AUDIO_TRACK) bytes[flagsAt]! |= KEY_FRAME
      const isKey = isSimple
        ? bytes[flagsAt]! & KEY_FRAME
        : !reader.findChild(element, ID.referenceBlock)
      if (isKey && track === indexedTrack) cluster.keyTime ??= Math.max(0, time)
      duration = Math.max(duration, time + 1)
      cluster.end = element.end
    }
  }
  if (!tracks || duration === 0 || reader.isExhausted) return undefined

  const durationBytes = new Uint8Array(8)
  new DataView(durationBytes.buffer).setFloat64(0, duration)
  const head = [
    ...encode(ID.info, [
      ...encodeNumber(ID.timestampScale, scaleNs),
      ...encode(ID.duration, [durationBytes]),
    ]),
    bytes.subarray(tracks.start, tracks.end),
  ]
  const filled = clusters
    .filter(({ body, end }) => end > body)
    .map(({ body, end, keyTime }) => ({
      keyTime,
      parts: encode(ID.cluster, [bytes.subarray(body, end)]),
    }))
  const encodeCues = (firstPosition: number) => {
    let next = firstPosition
    return encode(
      ID.cues,
      filled.flatMap(({ keyTime, parts }) => {
        const position = [
          ...encodeNumber(ID.cueTrack, indexedTrack),
          ...encodeNumber(ID.cueClusterPosition, next),
        ]
        next += lengthOf(parts)
        return keyTime === undefined
          ? []
          : concat(
              encode(ID.cuePoint, [
                ...encodeNumber(ID.cueTime, keyTime),
                ...encode(ID.cueTrackPositions, position),
              ]),
            )
      }),
    )
  }
  // The positions in the index depend on the length of the index itself, so encode it once just to
  // measure it. This works because numbers have a fixed width, so the length does not depend on the
  // positions.
  const cues = encodeCues(lengthOf(head) + lengthOf(encodeCues(0)))
  return [
    bytes.subarray(0, header.end),
    ...encode(ID.segment, [...head, ...cues, ...filled.flatMap(({ parts }) => parts)]),
  ]
}

/** Reads at most `ELEMENTS_MAX` elements of a file. */
class ElementReader {
  #count = 0

  constructor(private readonly bytes: Bytes) {}

  get isExhausted(): boolean {
    return this.#count >= ELEMENTS_MAX
  }

  /**
   * Lists the elements in a range of bytes, and stops at the first element that is cut off. For a
   * cluster, it yields the cluster and then each of its children.
   */
  *elements(from: number, to: number): Generator<Element> {
    for (
      let element = readElement(this.bytes, from);
      element && element.body <= to && !this.isExhausted;
    ) {
      const next = element.id === ID.cluster ? element.body : element.end
      if (next > to) return
      this.#count += 1
      yield element
      element = readElement(this.bytes, next)
    }
  }

  findChild({ body, end }: Element, id: number): Element | undefined {
    for (const child of this.elements(body, end)) if (child.id === id) return child
    return undefined
  }
}

function readElement(bytes: Bytes, start: number): Element | undefined {
  // The leading zeros of the first byte give the width of an id or a size (RFC 8794, section 4).
  const widthAt = (at: number) => (bytes[at] ? Math.clz32(bytes[at]) - 23 : Infinity)
  const sizeAt = start + widthAt(start)
  const width = widthAt(sizeAt)
  const body = sizeAt + width
  if (body > bytes.length) return undefined
  const mask = 0xff >> width
  const first = bytes[sizeAt]! & mask
  const isUnknown =
    first === mask && bytes.subarray(sizeAt + 1, body).every((byte) => byte === 0xff)
  return {
    id: readNumber(bytes, start, sizeAt),
    start,
    body,
    end: isUnknown ? Infinity : body + readNumber(bytes, sizeAt + 1, body, first),
  }
}

function readNumber(bytes: Bytes, from: number, to: number, high = 0): number {
  let value = high
  for (let at = from; at < Math.min(to, from + NUMBER_BYTES_MAX); at += 1)
    value = value * 256 + bytes[at]!
  return value
}

const lengthOf = (parts: Bytes[]) => parts.reduce((sum, { length }) => sum + length, 0)
const bigEndian = (value: number, width: number): Bytes =>
  new Uint8Array(width).map((_, at) => Math.floor(value / 256 ** (width - 1 - at)) % 256)
const encodeNumber = (id: number, value: number) => encode(id, [bigEndian(value, 6)])

function concat(parts: Bytes[]): Bytes {
  const joined = new Uint8Array(lengthOf(parts))
  let at = 0
  for (const part of parts) {
    joined.set(part, at)
    at += part.length
  }
  return joined
}

function encode(id: number, body: Bytes[]): Bytes[] {
  return [
    concat([
      bigEndian(id, 4 - (Math.clz32(id) >> 3)),
      Uint8Array.of(1),
      bigEndian(lengthOf(body), 7),
    ]),
    ...body,
  ]
}
