<!-- The layout of a message's files, which is the same before and after it is sent. Several pictures form an album. -->
<script lang="ts">
  import type { Snippet } from 'svelte'
  import type { MediaInfo } from '@synod/sdk'
  import { albumRows, frameSize } from './files'
  import Frame from './Frame.svelte'

  interface Props {
    pictures: MediaInfo[]
    /** Draws the picture with this index. */
    picture: Snippet<[number]>
    /** The other files. */
    children: Snippet
  }
  const { pictures, picture, children }: Props = $props()
</script>

<div class="files">
  {#if pictures.length === 1}<Frame size={frameSize(pictures[0]!, 'single')}>
      {@render picture(0)}
    </Frame>
  {:else if pictures.length > 1}
    <div class="album">
      {#each albumRows(pictures) as row, at (at)}
        <div class="row" style:aspect-ratio={row.reduce((sum, { ratio }) => sum + ratio, 0)}>
          {#each row as { index, ratio } (index)}
            <div class="tile" style:flex-grow={10 * ratio}>
              <Frame>{@render picture(index)}</Frame>
            </div>
          {/each}
        </div>
      {/each}
    </div>
  {/if}
  {@render children()}
</div>

<style>
  .files {
    display: grid;
    grid-template-columns: minmax(0, auto);
    gap: 0.3rem;
    margin: 0.3rem 0 0.2rem;
  }
  .album {
    display: grid;
    gap: 2px;
    width: 24rem;
    max-width: 100%;
    border-radius: 0.6rem;
    overflow: hidden;
  }
  .row {
    display: flex;
    gap: 2px;
  }
  .tile {
    position: relative;
    flex-basis: 0;
  }
</style>
