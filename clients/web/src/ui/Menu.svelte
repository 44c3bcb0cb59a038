<!-- A floating menu. The arrow keys, Home and End move through it, and Escape or Tab closes it. -->
<script lang="ts" module>
  import type { Name } from './Icon.svelte'

  export interface MenuItem {
    label: string
    icon?: Name
    /** Whether the item's action destroys something. */
    isDangerous?: boolean
    /** Runs after the menu has closed. */
    run(): void
  }

  /** A round button in the row at the top of a menu. It shows its `icon` or its `emoji`, and not its label. */
  export interface MenuShortcut extends MenuItem {
    emoji?: string
    /** If set, the shortcut is a toggle button, and this is its state. */
    isChecked?: boolean
  }
</script>

<script lang="ts">
  import type { Anchor } from './gestures'
  import Icon from './Icon.svelte'
  import Popup from './Popup.svelte'

  interface Props {
    anchor: Anchor
    label: string
    part: string
    shortcuts?: MenuShortcut[]
    items: MenuItem[]
    close: () => void
  }
  const { anchor, label, part, shortcuts = [], items, close }: Props = $props()
  let popup: Popup

  function choose(item: MenuItem) {
    popup.dismiss()
    item.run()
  }

  function onKeydown(event: KeyboardEvent & { currentTarget: HTMLElement }) {
    const buttons = [...event.currentTarget.querySelectorAll('button')]
    const at = buttons.indexOf(event.target as HTMLButtonElement)
    const forwards = getComputedStyle(event.currentTarget).direction === 'rtl' ? -1 : 1
    const isInRow = at < shortcuts.length
    // The row of shortcuts counts as a single line for the up and down arrow keys.
    const lineAbove = at === shortcuts.length && at > 0 ? 0 : at - 1
    const next = {
      ArrowDown: isInRow ? shortcuts.length : at + 1,
      ArrowUp: isInRow ? -1 : lineAbove,
      ArrowRight: isInRow ? (at + forwards + shortcuts.length) % shortcuts.length : at,
      ArrowLeft: isInRow ? (at - forwards + shortcuts.length) % shortcuts.length : at,
      Home: 0,
      End: -1,
    }[event.key]
    if (next !== undefined) buttons.at(next % buttons.length)?.focus()
    else if (event.key === 'Tab') popup.dismiss()
    else return
    event.preventDefault()
  }
</script>

<Popup bind:this={popup} {anchor} {label} {part} {close}>
  <!-- svelte-ignore a11y_interactive_supports_focus (its items have the focus) -->
  <div role="menu" aria-label={label} onkeydown={onKeydown}>
    {#if shortcuts.length > 0}
      <div class="row" role="group">
        {#each shortcuts as item (item.label)}
          <button
            class="icon"
            role={item.isChecked === undefined ? 'menuitem' : 'menuitemcheckbox'}
            aria-checked={item.isChecked}
            aria-label={item.label}
            onclick={() => choose(item)}
          >
            {#if item.icon}<Icon name={item.icon} />{:else}{item.emoji}{/if}
          </button>
        {/each}
      </div>
    {/if}
    {#each items as item, at (at)}
      <button
        class="item"
        class:bad={item.isDangerous}
        role="menuitem"
        onclick={() => choose(item)}
      >
        <span class="symbol">
          {#if item.icon}<Icon name={item.icon} size={18} />{/if}
        </span>{item.label}
      </button>
    {/each}
  </div>
</Popup>

<style>
  [role='menu'] {
    display: grid;
    grid-template-columns: minmax(0, 1fr);
    min-width: 13rem;
    padding: 0.3rem;
    user-select: none;
  }
  .row {
    display: flex;
    justify-content: space-between;
    font-size: 1.25rem;
  }
  /* In a menu that scrolls, Firefox takes the scroll bar's width from the items. They must shrink. */
  .row button {
    flex: 0 1 auto;
    min-width: 0;
  }
  .row:not(:last-child) {
    margin-bottom: 0.3rem;
    padding-bottom: 0.3rem;
    border-bottom: 1px solid var(--line);
  }
  [aria-checked='true'] {
    background: var(--own);
  }
  .item {
    display: flex;
    align-items: center;
    gap: 0.75rem;
    padding: 0.42rem 0.7rem;
    font-size: 0.93rem;
    text-align: start;
  }
  .symbol {
    flex: none;
    width: 18px;
  }
  .item:not(.bad) .symbol {
    color: var(--soft);
  }
  button:focus-visible {
    outline-offset: -2px;
  }
  @media (hover: none) {
    .item {
      min-height: 2.75rem;
      font-size: 1rem;
    }
  }
</style>
