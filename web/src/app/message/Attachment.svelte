<!--
  An attachment. Assets need a token, so they are fetched and shown from memory. Other URIs are
  rendered as links and load nothing.
-->
<script lang="ts">
  import { assetId, type Message } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import Icon from '../../ui/Icon.svelte'
  import { fileMetadata, formatSize } from '../format'
  import { t } from '../i18n'

  const { chat, uri, attachments }: { chat: Chat; uri: string; attachments: Message['attachments'] } = $props()
  /** Larger files are fetched only on request. */
  const SHOWN_BYTES_MAX = 12 << 20
  const isAsset = $derived(assetId(uri) !== undefined)
  const file = $derived(fileMetadata(uri, attachments))
  /** Derived separately, so that reloading the message does not fetch the file again. */
  const type = $derived(file.type)
  let undecodable = $state(false)
  const onerror = () => { undecodable = true }
  // The pattern excludes `+xml` types such as SVG, which can run scripts.
  const shown = $derived(isAsset && !undecodable && /^(image|video|audio)\/[\w.-]+$/.test(type) && file.size <= SHOWN_BYTES_MAX)
  const isHttpUrl = $derived(/^https?:\/\//.test(uri) && URL.canParse(uri))
  let url = $state('')
  let problem = $state('')

  $effect(() => {
    if (!shown) return
    let objectUrl = ''
    let cancelled = false
    void chat.attempt(async () => {
      const blob = await chat.client.download(uri)
      if (cancelled) return
      objectUrl = URL.createObjectURL(blob.slice(0, blob.size, type))
      url = objectUrl
    }).then((failure) => { problem = failure })
    return () => { cancelled = true; URL.revokeObjectURL(objectUrl) }
  })

  async function save() {
    problem = await chat.attempt(async () => {
      // Always downloaded, never opened, so the claimed type does not matter.
      const saved = URL.createObjectURL((await chat.client.download(uri)).slice(0, undefined, 'application/octet-stream'))
      Object.assign(document.createElement('a'), { href: saved, download: file.name }).click()
      setTimeout(() => URL.revokeObjectURL(saved), 60_000)
    })
  }
</script>

{#if shown && !problem}
  <div class="seen">
    {#if !url}<span class="small soft">{file.name}</span>
    {:else if file.type.startsWith('image/')}<button class="picture" onclick={save} aria-label={t('attachment.save', { name: file.name })}><img src={url} {onerror} alt={file.name} /></button>
    {:else if file.type.startsWith('video/')}<!-- svelte-ignore a11y_media_has_caption (people send what they have) --><video src={url} {onerror} controls aria-label={file.name}></video>
    {:else}<audio src={url} {onerror} controls aria-label={file.name}></audio>{/if}
  </div>
{:else if isAsset}
  <button class="file" onclick={save}><Icon name="file" /> <span class="cut">{file.name}</span> {#if file.size > 0}<span class="small soft">{formatSize(file.size)}</span>{/if}</button>
  {#if problem}<p class="small problem">{problem}</p>{/if}
{:else if isHttpUrl}
  <a href={uri} target="_blank" rel="noopener noreferrer">{uri}</a>
{:else}
  <p class="soft">{uri}</p>
{/if}

<style>
  .seen { display: grid; place-items: center; width: min(22rem, 66vw); margin: 0.2rem 0 0.4rem; border-radius: 0.6rem; background: var(--raised); overflow: hidden; }
  .seen:has(img, video, > span) { aspect-ratio: 4 / 3; }
  .picture { display: contents; }
  img, video { width: 100%; height: 100%; object-fit: contain; }
  audio { width: 100%; }
  .file { display: flex; align-items: center; gap: 0.5rem; max-width: 100%; padding-inline: 0.3rem; }
</style>
