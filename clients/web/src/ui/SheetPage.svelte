<!-- One subject of a `PagedSheet`: a row in its overview, and a page whose children exist only while it is open. -->
<script lang="ts">
  import type { Snippet } from 'svelte'
  import type { Name } from './Icon.svelte'
  import { getPages } from './PagedSheet.svelte'
  import SheetRow from './SheetRow.svelte'

  /** `value` is the current setting in a word or two, shown in the row. */
  const {
    title,
    icon,
    value = '',
    children,
  }: { title: string; icon: Name; value?: string; children: Snippet } = $props()
  const pages = getPages()
  let row = $state<HTMLElement>()

  // Close this page if its component is removed while it is open, for example because the user has
  // lost a role.
  $effect(() => {
    const own = row
    return () => {
      if (pages.open?.row === own) pages.open = undefined
    }
  })
</script>

<SheetRow
  bind:element={row}
  {title}
  {icon}
  {value}
  onclick={() => (pages.open = { title, row: row! })}
/>
{#if row && pages.open?.row === row}
  <div
    class="sheet-page"
    role="group"
    aria-label={title}
    tabindex="-1"
    {@attach (page) => page.focus()}
  >
    {@render children()}
  </div>
{/if}

<style>
  .sheet-page {
    display: grid;
    grid-template-columns: minmax(0, 1fr);
    gap: 0.8rem;
    outline: none;
  }
  .sheet-page > :global(button) {
    justify-self: start;
  }
</style>
