<!--
  Makes a preview of the first link in the composer, and shows it until the message is sent. The node and the linked
  site learn the link, so in an encrypted conversation that happens only after the user has asked for it.
-->
<script lang="ts">
  import type { LinkPreview, Peer } from '@synod/sdk'
  import Icon from '../../ui/Icon.svelte'
  import type { Chat } from '../chat.svelte'
  import { t } from '../i18n'
  import LinkCard from '../message/LinkCard.svelte'
  import { linksIn } from '../message/markup'

  const {
    chat,
    peer,
    text,
    isEncrypted,
  }: { chat: Chat; peer: Peer; text: string; isEncrypted: boolean } = $props()
  /**
   * A preview is fetched only after typing has paused for this long, so that an incomplete address
   * is not fetched.
   */
  const PAUSE_MS = 600
  const url = $derived(linksIn(text)[0])
  let made = $state.raw<LinkPreview>()
  /**
   * Each of these three holds a link: the one whose preview the user has requested, the one whose
   * preview the user has removed, and the one for which no preview was found.
   */
  let requested = $state('')
  let removed = $state('')
  let failed = $state('')
  const preview = $derived(made?.url === url && removed !== url ? made : undefined)
  const isWanted = $derived(url !== removed && (!isEncrypted || url === requested))

  /**
   * Returns the preview for the message that is being sent, and resets the tray for the next
   * message.
   */
  export function take(): LinkPreview | undefined {
    const taken = preview
    made = undefined
    requested = removed = failed = ''
    return taken
  }

  $effect(() => {
    const wanted = url
    if (!wanted || !isWanted || !chat.connection.online) return
    const revealUrl = wanted === requested
    let isCurrent = true
    async function make(link: string) {
      const page = await chat.client.messages
        .previewLink(peer, link, { revealUrl })
        .catch(() => undefined)
      if (!isCurrent) return
      if (page?.title || page?.description || page?.image) made = page
      else failed = link
    }
    const timer = setTimeout(make, revealUrl ? 0 : PAUSE_MS, wanted)
    return () => {
      isCurrent = false
      clearTimeout(timer)
    }
  })
</script>

{#if preview}
  <div>
    <LinkCard {preview} />
    <button
      type="button"
      class="icon"
      onclick={() => (removed = preview.url)}
      aria-label={t('linkPreview.remove')}
    >
      <Icon name="close" size={16} />
    </button>
  </div>
{:else if url && isEncrypted && url !== removed && chat.connection.online}
  <div class="small">
    {#if url === requested}<p class="soft" role="status">
        {url === failed ? t('linkPreview.none') : t('log.loading')}
      </p>
    {:else}
      <p class="soft">{t('linkPreview.reveals')}</p>
      <button type="button" class="show-more" onclick={() => (requested = url)}>
        {t('linkPreview.add')}
      </button>
    {/if}
  </div>
{/if}

<style>
  div {
    display: flex;
    align-items: center;
    justify-content: space-between;
    gap: 0.8rem;
    margin-bottom: 0.4rem;
  }
  button {
    flex: none;
  }
</style>
