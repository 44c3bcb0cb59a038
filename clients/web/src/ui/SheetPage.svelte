<!-- One subject of a `PagedSheet`: a row in its overview, and a page whose children exist only while it is open. -->
<script lang="ts">
  import type { Snippet } from 'svelte'
  import Icon, { type Name } from './Icon.svelte'
  import { getPages } from './PagedSheet.svelte'

  /** `value` is the current setting in a word or two, shown in the row. */
  const {
    title,
    icon,
    value = '',
    children,
  }: { title: string; icon: Name; value?: string; children: Snippet } = $props()
  const pages = getPages()
  let row = $state<HTMLElement>()

  // A page can disappear while it is open, for example when the user loses a role.
  $effect(() => {
    const own = row
    return () => {
      if (pages.open?.row === own) pages.open = undefined
    }
  })
</script>

<button
  class="sheet-row"
  bind:this={row}
  onclick={(event) => {
    pages.open = { title, row: event.currentTarget }
  }}
>
  <Icon name={icon} />
  <span class="title">{title}</span>
  <span class="cut small soft">{value}</span>
  <span class="arrow soft"><Icon name="back" size={16} /></span>
</button>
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
  button {
    display: flex;
    align-items: center;
    gap: 0.8rem;
    width: calc(100% + 1rem);
    min-height: 2.9rem;
    margin-inline: -0.5rem;
    padding-inline: 0.5rem;
    text-align: start;
  }
  button > :global(svg) {
    color: var(--accent);
  }
  .title {
    flex: 1 0 auto;
  }
  .arrow:dir(ltr) {
    scale: -1 1;
  }
  :global(.section) + button,
  button + :global(.section) {
    margin-top: 0.8rem;
  }
  button + :global(.section) {
    padding-top: 1rem;
    border-top: 1px solid var(--line);
  }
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
