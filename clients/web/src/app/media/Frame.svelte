<!-- The space of a picture or video. Its content cannot change its size, so the log never jumps. Without `size` it fills its parent, and crops. -->
<script lang="ts">
  import type { Snippet } from 'svelte'
  import type { FrameSize } from './files'

  const { size, children }: { size?: FrameSize; children: Snippet } = $props()
</script>

<div
  class="frame"
  class:filling={!size}
  style:width={size && `${size.width}px`}
  style:aspect-ratio={size && `${size.width} / ${size.height}`}
>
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
    container-type: size;
  }
  .filling {
    position: absolute;
    inset: 0;
    border-radius: 0;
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
  .frame.filling :global(img) {
    object-fit: cover;
  }
  .frame :global(:focus-visible) {
    outline-offset: -2px;
  }
</style>
