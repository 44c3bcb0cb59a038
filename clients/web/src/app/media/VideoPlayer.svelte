<!-- A video. A plaintext one streams; an encrypted one is downloaded when the user asks to play it. -->
<script lang="ts">
  import { tick } from 'svelte'
  import { isEncryptedFile, SynodError, type PlaybackState } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import Icon from '../../ui/Icon.svelte'
  import { t } from '../i18n'
  import FileRow from './FileRow.svelte'
  import { formatPlayTime, frameSize, type AttachedFile } from './files'
  import Frame from './Frame.svelte'
  import { Transfer, whenNear } from './transfer.svelte'

  const { chat, file }: { chat: Chat; file: AttachedFile } = $props()
  const PRELOAD_BYTES_MAX = 4 << 20
  const transfer = new Transfer()
  const size = $derived(frameSize(file, 'video'))
  let video: HTMLVideoElement
  let isLoaded = $state(false)
  /** Where playback failed, in seconds. */
  let resumeAt = 0

  function onError(error: unknown, { position, isPlaying }: PlaybackState) {
    isLoaded = false
    resumeAt = position
    // `too_large` here means that the video can no longer be streamed and has to be downloaded. If
    // the user was watching, start that download, which shows its progress.
    if (!(error instanceof SynodError && error.code === 'too_large')) transfer.error = error
    else if (isPlaying) void play()
  }
  /**
   * Loads the video to show its first frame, unless that needs a large download. A failure is not
   * shown until the user tries to play the video.
   */
  async function preload() {
    if (isEncryptedFile(file.uri) || transfer.isRunning || isLoaded) return
    if (await load(PRELOAD_BYTES_MAX)) isLoaded = true
    else transfer.error = undefined
  }
  async function play() {
    if (!(await load(Infinity))) return
    isLoaded = true
    await tick()
    if (resumeAt > 0) video.currentTime = resumeAt
    video.focus({ preventScroll: true })
    video.play().catch(() => {}) // If the browser wants another click, the controls are there.
  }
  function load(maxBytes: number): Promise<boolean> {
    return transfer.run((options) =>
      chat.client.files.attach(video, file.uri, { ...options, maxBytes, onError }),
    )
  }
</script>

<div class="video" style:width="{size.width}px" {@attach whenNear(preload)}>
  <Frame {size}>
    <video
      bind:this={video}
      hidden={!isLoaded}
      controls
      playsinline
      preload="metadata"
      aria-label={file.name}
    ></video>
    {#if !isLoaded}
      <button onclick={() => (transfer.fraction === undefined ? play() : transfer.cancel())}>
        <span class="sr-only">
          {t(transfer.fraction === undefined ? 'media.play' : 'media.cancelDownload', {
            name: file.name,
          })}
        </span>
        <span class="round">
          <Icon name={transfer.fraction === undefined ? 'play' : 'close'} size={24} />
        </span>
        {#if transfer.problem}<span class="small problem" role="alert">{transfer.problem}</span>
        {:else if file.durationMs}<span class="small">
            {formatPlayTime(file.durationMs / 1_000)}
          </span>{/if}
      </button>
      {#if transfer.fraction !== undefined}
        <div class="progress">
          <progress
            value={transfer.fraction}
            aria-label={t('media.downloading', { name: file.name })}
          ></progress>
        </div>
      {/if}
    {/if}
  </Frame>
  <FileRow {chat} {file} />
</div>

<style>
  .video {
    display: grid;
    grid-template-columns: minmax(0, 1fr);
    gap: 0.2rem;
    max-width: 100%;
  }
  video {
    background: #000;
  }
  button {
    display: flex;
    flex-direction: column;
    align-items: center;
    justify-content: center;
    gap: 0.3rem;
  }
  .round {
    display: grid;
    place-items: center;
    flex: none;
    width: 3rem;
    height: 3rem;
    border-radius: 50%;
    background: var(--accent);
    color: var(--on-accent);
  }
  .progress {
    display: flex;
    align-items: end;
    padding: 0.4rem 0.7rem;
    pointer-events: none;
  }
  progress {
    width: 100%;
  }
</style>
