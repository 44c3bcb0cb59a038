<!-- A voice note or audio file. It loads when the user first plays it. With `recording`, it plays that instead of the file's URI. -->
<script lang="ts" module>
  /** The element that played last, which is paused when another one starts. */
  let lastPlayed: HTMLAudioElement | undefined
</script>

<script lang="ts">
  import type { Chat } from '../chat.svelte'
  import Icon from '../../ui/Icon.svelte'
  import { t } from '../i18n'
  import FileRow from './FileRow.svelte'
  import { formatPlayTime, type AttachedFile } from './files'
  import { Transfer } from './transfer.svelte'

  const { chat, file, recording }: { chat: Chat; file: AttachedFile; recording?: Blob } = $props()
  const transfer = new Transfer()
  let audio: HTMLAudioElement
  let isLoaded = $state(false)
  let isPlaying = $state(false)
  /** In seconds. */
  let position = $state(0)
  let measured = $state(0)
  const duration = $derived(measured || (file.durationMs ?? 0) / 1_000)
  const name = $derived(file.voice ? t('voice.note') : file.name)

  function onError(error: unknown) {
    isLoaded = isPlaying = false
    transfer.error = error
  }
  async function toggle() {
    if (transfer.isRunning) return transfer.cancel()
    if (isPlaying) return audio.pause()
    if (!isLoaded) {
      const isAttached = await transfer.run(async (options) => {
        if (!recording) return chat.client.files.attach(audio, file.uri, { ...options, onError })
        const url = (audio.src = URL.createObjectURL(recording))
        options.signal.addEventListener('abort', () => URL.revokeObjectURL(url))
      })
      if (!isAttached) return
      isLoaded = true
      if (position > 0) audio.currentTime = position
    }
    if (lastPlayed !== audio) lastPlayed?.pause()
    lastPlayed = audio
    audio.play().catch(() => {}) // If the browser wants another click, the button offers it.
  }
  function seek(to: number) {
    position = to
    if (isLoaded) audio.currentTime = to
  }
  function onChange() {
    isPlaying = !audio.paused
    if (Number.isFinite(audio.duration)) measured = audio.duration
    if (isLoaded && audio.readyState > 0 && !audio.seeking)
      position = audio.ended ? 0 : audio.currentTime
  }
</script>

<div class="audio" role="group" aria-label={name}>
  <audio
    bind:this={audio}
    onplay={onChange}
    onpause={onChange}
    ontimeupdate={onChange}
    ondurationchange={onChange}
    onended={onChange}
  ></audio>
  <div class="controls">
    <button
      class="icon main"
      onclick={toggle}
      aria-label={t(
        transfer.isRunning ? 'media.cancelDownload' : isPlaying ? 'media.pause' : 'media.play',
        { name },
      )}
    >
      <Icon name={transfer.isRunning ? 'close' : isPlaying ? 'pause' : 'play'} />
    </button>
    {#if transfer.fraction !== undefined}
      <progress value={transfer.fraction} aria-label={t('media.downloading', { name })}></progress>
    {:else}
      <!-- With `step="any"` an arrow key moves by a hundredth. -->
      <input
        type="range"
        min="0"
        max={duration}
        step="any"
        value={position}
        disabled={duration === 0}
        oninput={({ currentTarget }) => seek(currentTarget.valueAsNumber)}
        aria-label={t('media.position')}
        aria-valuetext={t('media.positionOf', {
          position: formatPlayTime(position),
          duration: formatPlayTime(Math.round(duration)),
        })}
      />
    {/if}
    {#if duration > 0}<span class="time small soft">
        {formatPlayTime(isPlaying || position > 0 ? position : Math.max(1, Math.round(duration)))}
      </span>{/if}
  </div>
  {#if transfer.problem}<p class="small problem" role="alert">{transfer.problem}</p>{/if}
  {#if !recording && (!file.voice || transfer.problem)}<FileRow {chat} {file} />{/if}
</div>

<style>
  .audio {
    width: 18rem;
    max-width: 100%;
  }
  .controls {
    display: flex;
    align-items: center;
    gap: 0.6rem;
  }
  input,
  progress {
    flex: 1;
    min-width: 0;
    margin: 0;
    padding: 0;
    border: 0;
    background: none;
  }
  input {
    height: 1.6rem;
  }
  .time {
    flex: none;
    font-variant-numeric: tabular-nums;
  }
</style>
