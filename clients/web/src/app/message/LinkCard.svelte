<!-- The preview of a linked page. Its sender may have written it, so the host that it leads to comes first. -->
<script lang="ts">
  import { previewImage, type LinkPreview } from '@synod/sdk'
  import LocalPicture from '../media/LocalPicture.svelte'

  const { preview }: { preview: LinkPreview } = $props()
  const image = $derived(preview.image)
</script>

<a class="small" part="link-preview" href={preview.url} target="_blank" rel="noopener noreferrer">
  <span class="lines">
    <bdi class="host" dir="ltr">{new URL(preview.url).host}</bdi>
    {#if preview.title}<strong dir="auto">{preview.title}</strong>{/if}
    {#if preview.description}<span dir="auto">{preview.description}</span>{/if}
  </span>
  {#if image}{#key image}<span class="picture">
        <LocalPicture read={async () => previewImage(preview)} />
      </span>{/key}{/if}
</a>

<style>
  a {
    display: flex;
    gap: 0.6rem;
    min-width: 0;
    max-width: 26rem;
    margin-block: 0.3rem 0.15rem;
    padding: 0.35rem 0.5rem;
    border-inline-start: 3px solid var(--accent);
    border-radius: 0.4rem;
    background: color-mix(in srgb, var(--accent) 9%, transparent);
    color: inherit;
    line-height: 1.3;
    text-decoration: none;
  }
  .lines {
    display: grid;
    flex: 1;
    align-content: start;
    justify-items: start;
    min-width: 0;
    overflow-wrap: anywhere;
  }
  .lines > :not(.host) {
    display: -webkit-box;
    -webkit-box-orient: vertical;
    -webkit-line-clamp: 2;
    line-clamp: 2;
    overflow: hidden;
  }
  .host {
    color: var(--accent);
    font-weight: 600;
  }
  .picture {
    flex: none;
    width: 4rem;
    height: 4rem;
    border-radius: 0.35rem;
    overflow: hidden;
  }
  .picture :global(img) {
    object-fit: cover;
  }
</style>
