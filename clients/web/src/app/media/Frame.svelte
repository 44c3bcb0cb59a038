<!-- The space of a picture or video. Its content cannot change its size, so the log never jumps. -->
<script lang="ts">
  import type { Snippet } from 'svelte'
  import type { FrameSize } from './files'

  const { size, children }: { size: FrameSize; children: Snippet } = $props()
</script>

<div class="frame" style:width="{size.width}px" style:aspect-ratio="{size.width} / {size.height}">
  {@render children()}
</div>

<style>
  .frame {
    position: relative;
    max-width: 100%;
    min-height: 2rem;
    border-radius: 0.6rem;
    background: var(--raised);
    overflow: hidden;
  }
  .frame > :global(*) {
    position: absolute;
    inset: 0;
    width: 100%;
    height: 100%;
  }
  .frame :global(img) {
    display: block;
    width: 100%;
    height: 100%;
    object-fit: scale-down;
  }
  .frame :global(:focus-visible) {
    outline-offset: -2px;
  }
</style>
