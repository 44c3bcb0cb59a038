<!-- The files of a message in the outbox, each with the progress of its upload. -->
<script lang="ts">
  import type { PendingMessage, UploadProgress } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import Icon from '../../ui/Icon.svelte'
  import { cleanFileName, formatSize } from '../format'
  import { t } from '../i18n'
  import FileList from './FileList.svelte'
  import { fileKind } from './files'
  import LocalPicture from './LocalPicture.svelte'

  const { chat, message }: { chat: Chat; message: PendingMessage } = $props()
  let latest = $state.raw<UploadProgress>()
  const files = $derived(
    message.files.map((file, index) => ({
      ...file,
      index,
      name: file.voice ? t('voice.note') : cleanFileName(file.name),
      isPicture: fileKind(file.type) === 'picture',
      fraction:
        file.uri || index < (latest?.fileIndex ?? 0)
          ? 1
          : latest?.fileIndex === index
            ? latest.fileFraction
            : 0,
    })),
  )
  const pictures = $derived(files.filter(({ isPicture }) => isPicture))

  $effect(() =>
    chat.client.on('progress', (progress) => {
      if (progress.messageId === message.messageId) latest = progress
    }),
  )
</script>

{#snippet progress({ name, fraction }: { name: string; fraction: number })}
  {#if !message.problem}<progress value={fraction} aria-label={t('media.uploading', { name })}
    ></progress>{/if}
{/snippet}

<FileList {pictures}>
  {#snippet picture(index)}
    {@const file = pictures[index]!}
    <LocalPicture read={() => chat.client.files.pending(message.messageId, file.index)} />
    <div class="over">{@render progress(file)}</div>
  {/snippet}
  {#each files.filter(({ isPicture }) => !isPicture) as file (file.index)}
    <div>
      <p>
        <Icon name={file.voice ? 'microphone' : 'file'} /> <bdi class="cut">{file.name}</bdi>
        <span class="small soft">{formatSize(file.size)}</span>
      </p>
      {@render progress(file)}
    </div>
  {/each}
</FileList>

<style>
  p {
    display: flex;
    align-items: center;
    gap: 0.4rem;
  }
  span {
    flex: none;
  }
  .over {
    display: flex;
    align-items: end;
    padding: 0.4rem;
  }
  progress {
    display: block;
    width: 100%;
    height: 0.8rem;
  }
</style>
