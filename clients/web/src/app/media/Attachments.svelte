<!-- The files of a stored message: its pictures first, then the rest. A URI outside the cluster is a link and loads nothing. -->
<script lang="ts">
  import type { Message } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import { isWebLink } from '../format'
  import Icon from '../../ui/Icon.svelte'
  import { shorten } from '../../ui/long-text'
  import AudioPlayer from './AudioPlayer.svelte'
  import FileList from './FileList.svelte'
  import FileRow from './FileRow.svelte'
  import { attachedFile } from './files'
  import Thumbnail from './Thumbnail.svelte'
  import VideoPlayer from './VideoPlayer.svelte'
  import Lazy from '../common/Lazy.svelte'
  import { viewer } from '../lazy-modules'

  const { chat, message }: { chat: Chat; message: Pick<Message, 'uris' | 'attachments'> } = $props()
  const files = $derived(message.uris.map((uri) => attachedFile(uri, message.attachments)))
  const pictures = $derived(files.filter(({ kind }) => kind === 'picture'))
  /** The position in `pictures` at which the viewer was opened. */
  let viewed = $state<number>()
  const close = () => (viewed = undefined)
</script>

<FileList {pictures}>
  {#snippet picture(index)}
    {#key pictures[index]?.uri}<Thumbnail
        {chat}
        file={pictures[index]!}
        open={() => (viewed = index)}
      />{/key}
  {/snippet}
  {#each files as file, at (`${at} ${file.uri}`)}
    {#if file.kind === 'video'}<VideoPlayer {chat} {file} />
    {:else if file.kind === 'audio'}<AudioPlayer {chat} {file} />
    {:else if file.kind === 'file'}<FileRow {chat} {file} />
    {:else if file.kind === 'link'}
      {#if isWebLink(file.uri)}<a
          href={file.uri}
          title={shorten(file.uri)}
          target="_blank"
          rel="noopener noreferrer"
        >
          <Icon name="file" />
          <span>
            <bdi class="name">{file.name}</bdi>
            <bdi class="small soft">{shorten(new URL(file.uri).host)}</bdi>
          </span>
        </a>
      {:else}<p class="soft">{shorten(file.uri)}</p>{/if}
    {/if}
  {/each}
</FileList>
{#if viewed !== undefined && viewed < pictures.length}
  <Lazy source={viewer} {close}>
    {#snippet children({ default: Viewer })}<Viewer
        {chat}
        {pictures}
        first={viewed ?? 0}
        {close}
      />{/snippet}
  </Lazy>
{/if}

<style>
  a {
    display: flex;
    align-items: center;
    gap: 0.5rem;
    overflow: clip;
    text-decoration: none;
  }
  .name {
    display: block;
    text-decoration: underline;
  }
</style>
