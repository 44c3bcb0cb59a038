<!-- A picture in a message, inside a `Frame`. It loads when it is nearly in view, and opens the viewer. -->
<script lang="ts">
  import { untrack } from 'svelte'
  import { SynodError } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import Icon from '../../ui/Icon.svelte'
  import { formatSize } from '../format'
  import { t } from '../i18n'
  import type { AttachedFile } from './files'
  import { PictureLoader } from './picture.svelte'
  import { whenNear } from './transfer.svelte'

  const { chat, file, open }: { chat: Chat; file: AttachedFile; open: () => void } = $props()
  /**
   * The largest picture that is downloaded automatically. A larger one is downloaded only when it
   * is opened in the viewer.
   */
  const AUTOMATIC_BYTES_MAX = 12 << 20
  const loader = new PictureLoader()
  const failure = $derived(loader.error instanceof SynodError ? loader.error : undefined)
  const label = $derived(t('media.view', { name: file.name }))
  const isLarge = $derived(file.size > AUTOMATIC_BYTES_MAX)

  function load() {
    if (!isLarge)
      loader.load((options) =>
        chat.client.files.download(file.uri, { ...options, maxBytes: AUTOMATIC_BYTES_MAX }),
      )
  }
  $effect(() => {
    if (chat.connection.online)
      untrack(() => {
        if (failure?.retryable) load()
      })
  })
</script>

<button onclick={open} aria-label={loader.picture && label} {@attach whenNear(load)}>
  {#if loader.picture}
    <img src={loader.picture.url} alt={file.name} draggable="false" />
  {:else}
    <Icon name={loader.error && failure?.code !== 'too_large' ? 'failed' : 'picture'} />
    <span class="sr-only">{label}</span>
    <span class="cut small" dir="auto" aria-hidden="true">{file.name}</span>
    {#if isLarge}<span class="small">{formatSize(file.size)}</span>
    {:else if failure?.code !== 'too_large'}<span class="small">{loader.problem}</span>{/if}
  {/if}
</button>

<style>
  button {
    display: flex;
    flex-direction: column;
    align-items: center;
    justify-content: center;
    padding: 0;
    color: var(--soft);
    cursor: zoom-in;
  }
  span {
    max-width: 90%;
  }
  @container (width < 120px) or (height < 100px) {
    .small {
      display: none;
    }
  }
</style>
