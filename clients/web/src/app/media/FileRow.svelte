<!-- A file's name and size. A click saves the file, or cancels that. -->
<script lang="ts">
  import type { Chat } from '../chat.svelte'
  import Icon from '../../ui/Icon.svelte'
  import { formatSize } from '../format'
  import { t } from '../i18n'
  import type { AttachedFile } from './files'
  import { saveFile, Transfer } from './transfer.svelte'

  const { chat, file }: { chat: Chat; file: AttachedFile } = $props()
  const saving = new Transfer()

  function toggle() {
    if (saving.isRunning) saving.cancel()
    else void saving.run((options) => saveFile(chat.client, file, options))
  }
</script>

<div>
  <button onclick={toggle}>
    <Icon name={saving.isRunning ? 'close' : 'download'} />
    <span class="sr-only">
      {t(saving.isRunning ? 'media.cancelDownload' : 'attachment.save', { name: file.name })}
    </span>
    <bdi class="cut" aria-hidden="true">{file.name}</bdi>
    {#if file.size > 0}<span class="small soft">{formatSize(file.size)}</span>{/if}
  </button>
  {#if saving.fraction !== undefined}<progress
      value={saving.fraction}
      aria-label={t('media.downloading', { name: file.name })}
    ></progress>{/if}
</div>
{#if saving.problem}<p class="small problem" role="alert">{saving.problem}</p>{/if}

<style>
  div {
    position: relative;
  }
  button {
    display: flex;
    align-items: center;
    gap: 0.5rem;
    max-width: 100%;
    padding-inline: 0.3rem;
  }
  span {
    flex: none;
  }
  progress {
    position: absolute;
    inset: auto 0 0;
    width: 100%;
    height: 0.4rem;
  }
</style>
