<!-- Plain text of any length. It shows the first block, and the others on request. -->
<script lang="ts">
  import { firstBlock, splitBlocks } from './long-text'

  const { text, moreLabel }: { text: string; moreLabel: string } = $props()
  let isExpanded = $state(false)
  const first = $derived(firstBlock(text))
</script>

{#if first.length === text.length}{text}{:else if isExpanded}
  {#each splitBlocks(text) as part, at (at)}<span>{part}</span>{/each}
{:else}
  <span>{first}</span><button
    class="show-more"
    onclick={() => {
      isExpanded = true
    }}
  >
    {moreLabel}
  </button>
{/if}

<style>
  span {
    display: block;
  }
</style>
