<!-- The button that records a voice note and, while it does, the bar that replaces the composer's row. The user can stop and listen before sending. -->
<script lang="ts">
  import { onDestroy, tick } from 'svelte'
  import { recordVoice, SynodError, type FileToSend, type VoiceRecording } from '@synod/sdk'
  import { onEscape } from '../../ui/escape'
  import Icon from '../../ui/Icon.svelte'
  import type { Chat } from '../chat.svelte'
  import AudioPlayer from '../media/AudioPlayer.svelte'
  import { formatProblem } from '../format'
  import { t } from '../i18n'
  import { formatPlayTime } from '../media/files'

  interface Props {
    chat: Chat
    /** Whether the recording bar is shown. */
    isRecording: boolean
    /** The note that the user has stopped recording, and can listen to. */
    stopped: FileToSend | undefined
    problem: string
    /**
     * Called with the note when recording has ended. `note` is undefined if the recording was
     * cancelled.
     */
    done: (note: FileToSend | undefined) => void
  }
  let {
    chat,
    isRecording = $bindable(),
    stopped = $bindable(),
    problem = $bindable(),
    done,
  }: Props = $props()
  let recording = $state.raw<VoiceRecording>()
  let elapsedMs = $state(0)
  let sendButton = $state<HTMLButtonElement>()
  let finishing: Promise<FileToSend | undefined> | undefined
  let isStarting = false
  let isDestroyed = false

  onDestroy(() => {
    isDestroyed = true
    recording?.cancel()
  })
  $effect(() => {
    const current = recording
    if (!current) return
    const timer = setInterval(() => {
      elapsedMs = current.elapsedMs
    }, 200)
    return () => clearInterval(timer)
  })

  async function start() {
    if (isStarting) return
    isStarting = true
    problem = ''
    try {
      const started = await recordVoice()
      // The user may have left the conversation while the browser was asking for permission to use
      // the microphone.
      if (isDestroyed) return started.cancel()
      recording = started
      elapsedMs = 0
      isRecording = true
      await tick()
      sendButton?.focus()
    } catch (error) {
      problem = error instanceof SynodError ? formatProblem(error.problem) : String(error)
    } finally {
      isStarting = false
    }
  }
  /** Ends the recording, if it still runs, and returns the note. */
  async function finish(): Promise<FileToSend | undefined> {
    const ended = recording
    recording = undefined
    finishing = ended?.finish() ?? finishing
    const note = await finishing
    if (!note) problem = t('voice.empty')
    return note
  }

  async function stop() {
    sendButton?.focus()
    const note = await finish()
    if (!note) await end(false)
    else if (isRecording) stopped = note
  }

  async function end(isSent: boolean) {
    if (!isRecording) return
    isRecording = false
    stopped = undefined
    if (!isSent) recording?.cancel()
    const note = isSent ? await finish() : undefined
    recording = finishing = undefined
    await tick()
    done(note)
  }
</script>

{#if isRecording}
  <div
    class="recorder"
    role="group"
    aria-label={t('voice.recording')}
    {@attach onEscape(() => end(false))}
  >
    <button
      type="button"
      class="icon bad"
      onclick={() => end(false)}
      aria-label={t('voice.cancel')}
      title={t('voice.cancel')}
    >
      <Icon name="trash" />
    </button>
    {#if stopped}
      <AudioPlayer
        {chat}
        file={{ ...stopped, uri: '', name: '', size: 0, kind: 'audio' }}
        recording={stopped.file}
      />
    {:else}
      <p>
        <span class="dot"></span> <span role="timer">{formatPlayTime(elapsedMs / 1_000)}</span>
        <span class="soft cut">{t('voice.recording')}</span>
      </p>
      <button
        type="button"
        class="icon outlined"
        onclick={stop}
        aria-label={t('voice.stop')}
        title={t('voice.stop')}
      >
        <Icon name="stop" />
      </button>
    {/if}
    <button
      type="button"
      class="icon main"
      bind:this={sendButton}
      onclick={() => end(true)}
      aria-label={t('voice.send')}
    >
      <Icon name="send" />
    </button>
  </div>
{:else}
  <button
    type="button"
    class="icon"
    onclick={start}
    aria-label={t('voice.record')}
    title={t('voice.record')}
  >
    <Icon name="microphone" />
  </button>
{/if}

<style>
  .recorder {
    flex: 1;
    display: flex;
    align-items: center;
    gap: 0.5rem;
    min-width: 0;
    min-height: 2.6rem;
  }
  .recorder > :global(.audio) {
    flex: 1;
    min-width: 0;
  }
  p {
    flex: 1;
    display: flex;
    align-items: center;
    gap: 0.6rem;
    min-width: 0;
    font-variant-numeric: tabular-nums;
  }
  .dot {
    flex: none;
    width: 0.7rem;
    height: 0.7rem;
    border-radius: 50%;
    background: var(--bad);
  }
  @media (prefers-reduced-motion: no-preference) {
    .dot {
      animation: pulse 0.8s infinite alternate;
    }
  }
  @keyframes pulse {
    to {
      opacity: 0.3;
    }
  }
</style>
