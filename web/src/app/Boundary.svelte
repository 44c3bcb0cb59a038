<!-- Confines a rendering error to one item of a list: the rest of the page keeps working. -->
<script lang="ts">
  import type { Snippet } from 'svelte'

  const { what, children }: { what: string; children: Snippet } = $props()
</script>

<svelte:boundary onerror={(error) => console.error(`synod: cannot render a ${what}`, error)}>
  {@render children()}
  {#snippet failed()}<p class="small soft">This {what} cannot be shown.</p>{/snippet}
</svelte:boundary>

<style>
  p { margin: 0.7rem 0; text-align: center; }
</style>
