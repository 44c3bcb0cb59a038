<!-- The layout of a message's files, which is the same before and after it is sent. -->
<script lang="ts">
  import type { Snippet } from 'svelte'

  const { tiles, children }: { tiles: Snippet; children: Snippet } = $props()
</script>

<div class="files">
  <div class="tiles">{@render tiles()}</div>
  {@render children()}
</div>

<style>
  .files {
    display: grid;
    grid-template-columns: minmax(0, auto);
    gap: 0.3rem;
    margin: 0.3rem 0 0.2rem;
  }
  .tiles {
    display: flex;
    flex-wrap: wrap;
    align-items: center;
    gap: 0.3rem;
  }
  .tiles:not(:has(:global(*))) {
    display: none;
  }
</style>
