<!-- The options of a text field that makes suggestions. The field keeps the focus and handles the keys. -->
<script lang="ts" module>
  /** Returns the option that an arrow key moves to, or undefined for any other key. */
  export function moveActive(key: string, active: number, count: number): number | undefined {
    if (count === 0) return undefined
    if (key === 'ArrowDown') return (active + 1) % count
    return key === 'ArrowUp' ? (Math.max(active, 0) + count - 1) % count : undefined
  }
</script>

<script lang="ts" generics="Option">
  import type { Snippet } from 'svelte'

  interface Props {
    /** The option at index `n` has the id `<id>-<n>`. */
    id: string
    label: string
    options: Option[]
    /** The index of the option that Enter chooses; -1 for none. */
    active: number
    choose: (option: Option) => void
    row: Snippet<[Option]>
  }
  const { id, label, options, active, choose, row }: Props = $props()
  let list: HTMLElement

  $effect(() => {
    list.children[active]?.scrollIntoView({ block: 'nearest' })
  })
</script>

<ul
  bind:this={list}
  {id}
  role="listbox"
  aria-label={label}
  tabindex="-1"
  onmousedown={(event) => event.preventDefault()}
>
  {#each options as option, at (at)}
    <!-- svelte-ignore a11y_click_events_have_key_events (the text field handles the keys) -->
    <li id="{id}-{at}" role="option" aria-selected={at === active} onclick={() => choose(option)}>
      {@render row(option)}
    </li>
  {/each}
</ul>

<style>
  ul {
    max-height: 14.5rem;
    overflow-y: auto;
  }
  li {
    display: flex;
    align-items: center;
    gap: 0.6rem;
    min-height: 2.75rem;
    padding: 0.3rem 0.6rem;
    border-radius: 0.6rem;
    cursor: pointer;
  }
  li > :global(.user) {
    flex: 1;
  }
  li:hover {
    background: var(--paper);
  }
  li[aria-selected='true'] {
    background: var(--raised);
    outline: 1px solid var(--accent);
    outline-offset: -1px;
  }
</style>
