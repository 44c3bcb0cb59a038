// Keeps a media element supplied with a working URL.
//
// An element does not say why it failed. So after a first failure, the player gives it a new URL
// and resumes at the same position. A second failure at that position means that the file cannot be
// played.

import type { DownloadOptions } from './files.js'
import { unsupportedFile, type FileUrl } from './inspect.js'

/**
 * Two failures whose playback positions are at most this far apart are assumed to have the same
 * cause.
 */
const SAME_POSITION_SECONDS = 1
/**
 * Two playback failures count as the same failure only if they are less than this far apart. A
 * later failure is assumed to have a new cause, for example that the replacement link has expired
 * too.
 */
const SAME_FAILURE_MS = 10 * 60_000
/**
 * If a file's header has no duration, the player reads the file to its end to find the duration. It
 * does so only for files up to this size.
 */
const SCANNED_BYTES_MAX = 64 << 20
const SCAN_TIMEOUT_MS = 10_000
const STALE_CHECK_MS = 500
/** Firefox reports this error on a machine without sound output, and goes on playing. */
const NO_SOUND_DEVICE = 'OnMediaSinkAudioError'

export interface PlayerOptions extends DownloadOptions {
  /** When this signal aborts, the player empties the element and releases the URL. */
  signal: AbortSignal
  /**
   * Called if a failure ends playback after `attach` has resolved. It receives the error and the
   * state of playback at that time.
   */
  onError?: ((error: unknown, state: PlaybackState) => void) | undefined
}

export interface MediaUrl extends FileUrl {
  /** In bytes. */
  size: number
  /**
   * Whether the URL points to an address other than the client's own. If so, the page's content
   * security policy may forbid the URL.
   */
  isOtherNode: boolean
  /** Whether the client has moved to another node since this URL was created. */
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

/**
 * Loads a URL into the media element, and replaces the URL when needed, until the signal aborts or
 * playback fails.
 *
 * The promise rejects only if the abort or the failure happens before `onLoaded` is called.
 */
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
  // Empty the element as soon as the signal aborts, because the caller may attach another file
  // next.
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
      // The user may have moved the playback position in the meantime.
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

/**
 * Resolves when the element fails, or when it is waiting for data from a node that the client has
 * left.
 */
async function untilInterrupted(
  element: HTMLMediaElement,
  source: MediaUrl,
  signal: AbortSignal,
): Promise<PlaybackState> {
  // Use the `play` and `pause` events to track whether the element is playing. After an error,
  // `element.paused` cannot tell whether it was: Chromium sets it to true before the `error` event,
  // but fires `pause` only afterwards.
  let isPlaying = !element.paused
  const isStarved = () =>
    element.seeking || (isPlaying && element.readyState < element.HAVE_FUTURE_DATA)
  for (;;) {
    // While the element is waiting for data, wake up regularly to check whether the client has
    // moved to another node. If the node that serves the file has died, the browser would keep
    // retrying it for half a minute. The client moves to another node before that ends, so the
    // check lets playback recover sooner.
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
