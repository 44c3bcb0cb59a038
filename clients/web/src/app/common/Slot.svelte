<!-- A place for the application's own content, in a custom element. The children are shown while it has none. -->
<script lang="ts">
  import type { Snippet } from 'svelte'

  const { name, children }: { name: string; children?: Snippet } = $props()
  /**
   * The tag name is in a variable, because Svelte would treat a literal `slot` tag as one of its
   * own slots.
   */
  const SLOT = 'slot'
</script>

<svelte:element this={SLOT} {name}>{@render children?.()}</svelte:element>
