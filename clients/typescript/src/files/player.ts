// Keeps a media element supplied with a working URL.
//
// An element does not say why it failed. So a failure first gets a new URL, at the same position. A
// second failure at that position means that the file cannot be played.

import type { DownloadOptions } from './files.js'
import { unsupportedFile, type FileUrl } from './inspect.js'

/** Failures that are at most this far apart have the same cause. */
const SAME_POSITION_SECONDS = 1
/** A failure after this long has a new cause, such as the expiry of the next link. */
const SAME_FAILURE_MS = 10 * 60_000
/** A file without a duration in its header is read to its end, up to this size. */
const SCANNED_BYTES_MAX = 64 << 20
const SCAN_TIMEOUT_MS = 10_000
const STALE_CHECK_MS = 500
/** Firefox reports this error on a machine without sound output, and goes on playing. */
const NO_SOUND_DEVICE = 'OnMediaSinkAudioError'

export interface PlayerOptions extends DownloadOptions {
  /** Empties the element and releases the URL. */
  signal: AbortSignal
  /** Receives a failure that ends playback after `attach` has resolved, and where playback was. */
  onError?: ((error: unknown, state: PlaybackState) => void) | undefined
}

export interface MediaUrl extends FileUrl {
  /** In bytes. */
  size: number
  /** The URL is not at the client's own address, so the page's content security policy may forbid it. */
  isOtherNode: boolean
  /** The client has since moved to another node. */
  isStale(): boolean
}

type OpenUrl = (mustDownload: boolean) => Promise<MediaUrl>

/** Where playback was interrupted. `position` is in seconds. */
export interface PlaybackState {
  position: number
  isPlaying: boolean
  rate: number
}

/** See `Files.attach`. */
export function attachPlayer(
  element: HTMLMediaElement,
  open: OpenUrl,
  options: PlayerOptions,
): Promise<void> {
  return new Promise((resolve, reject) => {
    supply(element, open, options, resolve).catch(reject)
  })
}

/** Runs until the signal aborts or playback fails. Rejects only if that happens before `onLoaded`. */
async function supply(
  element: HTMLMediaElement,
  open: OpenUrl,
  { signal, onError }: PlayerOptions,
  onLoaded: () => void,
): Promise<void> {
  let state: PlaybackState = { position: 0, isPlaying: false, rate: 1 }
  let failure: { position: number; at: number } | undefined
  let source: MediaUrl | undefined
  let mustDownload = false
  let hasLoaded = false
  // This happens at once, because the caller may attach another file next.
  const empty = () => {
    element.removeAttribute('src')
    element.load()
  }
  signal.addEventListener('abort', empty, { once: true })
  try {
    for (;;) {
      const next = await open(mustDownload)
      source?.release()
      source = next
      signal.throwIfAborted()
      // The user may have sought meanwhile.
      if (hasLoaded && element.currentTime > 0) state.position = element.currentTime
      if (await load(element, source, state, signal)) {
        hasLoaded = true
        onLoaded()
        state = await untilInterrupted(element, source, signal)
      }
      if (source.isStale()) continue
      const isRepeated =
        failure &&
        Math.abs(failure.position - state.position) <= SAME_POSITION_SECONDS &&
        Date.now() - failure.at < SAME_FAILURE_MS
      if (isRepeated && !source.isOtherNode) throw unsupportedFile()
      if (isRepeated) mustDownload = true
      failure = { position: state.position, at: Date.now() }
    }
  } catch (error) {
    if (!hasLoaded) throw error
    if (!signal.aborted) onError?.(error, state)
  } finally {
    source?.release()
  }
}

/** Returns whether the element accepted the URL. */
async function load(
  element: HTMLMediaElement,
  { url, size }: MediaUrl,
  state: PlaybackState,
  signal: AbortSignal,
): Promise<boolean> {
  if (element.preload === 'none') element.preload = 'metadata'
  element.src = url
  if ((await nextEvent(element, ['loadedmetadata', 'error'], signal)) === 'error') return false
  const mustScan = element.duration === Infinity && size <= SCANNED_BYTES_MAX
  if (mustScan) {
    // `MediaRecorder` may write no duration. Seeking past the end makes the browser find it.
    element.currentTime = Number.MAX_SAFE_INTEGER
    if (
      (await nextEvent(element, ['durationchange', 'error'], signal, SCAN_TIMEOUT_MS)) === 'error'
    )
      return false
  }
  if (mustScan || state.position > 0) element.currentTime = state.position
  element.playbackRate = state.rate
  // If the browser refuses, the element stays paused at the right position.
  if (state.isPlaying) element.play().catch(() => {})
  return true
}

/** Waits until the element fails, or waits for data from a node that the client has left. */
async function untilInterrupted(
  element: HTMLMediaElement,
  source: MediaUrl,
  signal: AbortSignal,
): Promise<PlaybackState> {
  // Chromium sets `paused` before it reports an error, but fires `pause` afterwards.
  let isPlaying = !element.paused
  const isStarved = () =>
    element.seeking || (isPlaying && element.readyState < element.HAVE_FUTURE_DATA)
  for (;;) {
    // A browser retries a dead node for half a minute, and the client moves at some point in that time.
    const event = await nextEvent(
      element,
      ['error', 'seeking', 'waiting', 'play', 'pause'],
      signal,
      isStarved() ? STALE_CHECK_MS : undefined,
    )
    if (event === 'error' && element.error?.message.includes(NO_SOUND_DEVICE)) continue
    if (event === 'play' || event === 'pause') isPlaying = event === 'play'
    if (event === 'error' || (isStarved() && source.isStale()))
      return { position: element.currentTime, isPlaying, rate: element.playbackRate }
  }
}

/** Resolves with the type of the next of these events, or with `timeout`. */
function nextEvent(
  target: EventTarget,
  types: string[],
  signal: AbortSignal,
  timeoutMs?: number,
): Promise<string> {
  signal.throwIfAborted()
  const done = new AbortController()
  let timer: ReturnType<typeof setTimeout> | undefined
  return new Promise<string>((resolve, reject) => {
    for (const type of types)
      target.addEventListener(type, () => resolve(type), { signal: done.signal })
    signal.addEventListener('abort', () => reject(signal.reason), { signal: done.signal })
    if (timeoutMs !== undefined) timer = setTimeout(resolve, timeoutMs, 'timeout')
  }).finally(() => {
    done.abort()
    clearTimeout(timer)
  })
}
