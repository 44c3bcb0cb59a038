// Records voice notes from the microphone.

import { localProblem, SynodError } from '../errors.js'
import type { FileToSend } from './uri.js'
import { completeWebm } from './webm.js'

/** The formats to record in, best first, with their file extensions. */
const FORMATS = [
  ['audio/webm;codecs=opus', 'webm'],
  ['audio/ogg;codecs=opus', 'ogg'],
  ['audio/mp4', 'm4a'],
] as const
const BITS_PER_SECOND = 48_000
/**
 * The maximum length of a recording. A recording is held in memory, so it must end even if the user
 * forgets to stop it.
 */
const DURATION_MS_MAX = 60 * 60_000

export interface VoiceRecording {
  /** The time recorded so far. It stops growing after an hour, or when the microphone is lost. */
  readonly elapsedMs: number
  /**
   * Stops recording, releases the microphone, and returns the voice note as a file for
   * `SendOptions.files`. Returns undefined if nothing was recorded.
   */
  finish(): Promise<FileToSend | undefined>
  /** Releases the microphone. */
  cancel(): void
}

/** Returns whether this runtime can record. A page that is not a secure context cannot. */
export function canRecordVoice(): boolean {
  return (
    typeof MediaRecorder !== 'undefined' &&
    navigator.mediaDevices !== undefined &&
    supportedFormat() !== undefined
  )
}

const supportedFormat = () => FORMATS.find(([type]) => MediaRecorder.isTypeSupported(type))

/**
 * Asks for the microphone and starts recording. Rejects with `microphone_denied` without the
 * permission, and with `microphone_unavailable` if there is no working microphone.
 */
export async function recordVoice(): Promise<VoiceRecording> {
  let stream: MediaStream | undefined
  try {
    stream = await navigator.mediaDevices.getUserMedia({ audio: true })
    return record(stream)
  } catch (cause) {
    if (stream) release(stream)
    const problem =
      (cause as Error).name === 'NotAllowedError'
        ? localProblem(
            'microphone_denied',
            'The browser does not allow this page to use the microphone.',
          )
        : localProblem('microphone_unavailable', 'No microphone can be used.')
    throw new SynodError(problem, { cause })
  }
}

function release(stream: MediaStream): void {
  for (const track of stream.getTracks()) track.stop()
}

function record(stream: MediaStream): VoiceRecording {
  const [mimeType, extension] = supportedFormat() ?? FORMATS[0]
  const recorder = new MediaRecorder(stream, { mimeType, audioBitsPerSecond: BITS_PER_SECOND })
  const parts: Blob[] = []
  recorder.ondataavailable = ({ data }) => parts.push(data)
  // Start without a time slice, so that the browser can write the duration into the file's header.
  recorder.start()
  const startedAt = performance.now()
  let stoppedAt: number | undefined
  const elapsedMs = () => (stoppedAt ?? performance.now()) - startedAt
  const stop = () => {
    stoppedAt ??= performance.now()
    clearTimeout(timer)
    if (recorder.state !== 'inactive') recorder.stop()
    release(stream)
  }
  const timer = setTimeout(stop, DURATION_MS_MAX)
  // The recorder also stops by itself, after an error or when the microphone is unplugged.
  const stopped = new Promise((resolve) => {
    recorder.onstop = resolve
  }).then(stop)
  return {
    get elapsedMs() {
      return elapsedMs()
    },
    cancel: stop,
    async finish() {
      stop()
      await stopped
      const file = new File([await completeWebm(new Blob(parts))], `voice-note.${extension}`, {
        type: mimeType.split(';')[0]!,
      })
      return file.size > 0 ? { file, durationMs: elapsedMs(), voice: true } : undefined
    },
  }
}
