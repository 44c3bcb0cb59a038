<!-- The text of a message, with links. User content is always rendered as text. -->
<script lang="ts">
  import { splitLinks } from '../format'

  const { text }: { text: string } = $props()
</script>

<p class="text" dir="auto">{#each splitLinks(text) as piece, at (at)}{#if piece.href}<a href={piece.href} target="_blank" rel="noopener noreferrer">{piece.text}</a>{:else}{piece.text}{/if}{/each}</p>

<style>
  /* Stacked combining marks must not paint over other messages. */
  .text { overflow: clip; overflow-clip-margin: 0.25rem; white-space: pre-wrap; }
</style>
