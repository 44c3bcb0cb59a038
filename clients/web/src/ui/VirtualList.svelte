<!-- A list of rows of equal height, inside an element that scrolls. Only the rows in view are rendered. The arrow keys move between them. -->
<script lang="ts" generics="Item">
  import { untrack, type Snippet } from 'svelte'
  import { renderedIndexes, shiftAt, type RowRange } from './visible-rows'

  interface Props {
    items: Item[]
    keyOf: (item: Item) => string
    rowHeightEm: number
    /**
     * The ancestor element that scrolls. The list reacts when the children of that element change
     * in size.
     */
    scroller: HTMLElement | undefined
    label?: string
    /** `items` is only the start of the list. */
    hasMore?: boolean
    /**
     * Called when the end of the list comes into view. It is not called again until the length of
     * `items` has changed.
     */
    onNearEnd?: () => void
    row: Snippet<[Item]>
  }
  const { items, keyOf, rowHeightEm, scroller, label, hasMore, onNearEnd, row }: Props = $props()
  const NEAR_END_ROWS = 10

  let list: HTMLElement
  let visible = $state.raw<RowRange>({ start: 0, end: 0 })
  let focusedKey = $state<string>()
  const keys = $derived(items.map(keyOf))
  const focused = $derived(focusedKey === undefined ? -1 : keys.indexOf(focusedKey))
  const rendered = $derived(
    renderedIndexes(items.length, visible, focused).map((index) => ({
      index,
      key: keys[index]!,
      item: items[index]!,
    })),
  )
  /**
   * The number of items, if the end of the list is in view and more items can be loaded. Otherwise
   * 0.
   */
  const lengthAtEnd = $derived(
    hasMore && visible.end > 0 && visible.end + NEAR_END_ROWS >= items.length ? items.length : 0,
  )

  const rowHeightPx = () => rowHeightEm * parseFloat(getComputedStyle(list).fontSize)

  function onKeydown(event: KeyboardEvent & { currentTarget: HTMLElement }) {
    const { key, currentTarget: item, altKey, ctrlKey, metaKey } = event
    // Move to the sibling element. It is always the adjacent row of the list, because the rows next
    // to the focused row are always rendered.
    const next = { ArrowDown: item.nextElementSibling, ArrowUp: item.previousElementSibling }[key]
    if (!next || altKey || ctrlKey || metaKey) return
    event.preventDefault()
    next.querySelector<HTMLElement>('a, button')?.focus()
  }

  function measure() {
    // Do not measure while the list is hidden, so that the list keeps its rendered rows and
    // therefore its scroll position.
    if (!scroller?.clientHeight) return
    const top = scroller.getBoundingClientRect().top - list.getBoundingClientRect().top
    const start = Math.floor(top / rowHeightPx())
    const end = Math.ceil((top + scroller.clientHeight) / rowHeightPx())
    if (start !== visible.start || end !== visible.end) visible = { start, end }
  }

  $effect(() => {
    if (!scroller) return
    // Turn off scroll anchoring. Otherwise the browser would keep the content below the list in
    // view, and so scroll past each newly loaded page of rows.
    scroller.style.overflowAnchor = 'none'
    const sizes = new ResizeObserver(measure)
    for (const element of [scroller, ...scroller.children]) sizes.observe(element)
    const listening = new AbortController()
    scroller.addEventListener('scroll', measure, { passive: true, signal: listening.signal })
    return () => {
      sizes.disconnect()
      listening.abort()
    }
  })

  // Keeps the visible rows in place when others are added or removed above them.
  let previousKeys: string[] = []
  $effect(() => {
    const current = keys
    const element = scroller
    untrack(() => {
      const shift = visible.start > 0 ? shiftAt(visible.start, previousKeys, current) : 0
      if (shift !== 0) element?.scrollBy(0, shift * rowHeightPx())
      previousKeys = current
      measure()
    })
  })

  $effect(() => {
    if (lengthAtEnd > 0) untrack(() => onNearEnd?.())
  })
</script>

<ul bind:this={list} aria-label={label} style:height="{items.length * rowHeightEm}em">
  {#each rendered as { index, key, item } (key)}
    <!-- svelte-ignore a11y_no_noninteractive_element_interactions (the keys are pressed on the row's link or button) -->
    <li
      onkeydown={onKeydown}
      aria-posinset={index + 1}
      aria-setsize={hasMore ? -1 : items.length}
      style:top="{index * rowHeightEm}em"
      style:height="{rowHeightEm}em"
      onfocusin={() => {
        focusedKey = key
      }}
    >
      {@render row(item)}
    </li>
  {/each}
</ul>

<style>
  ul {
    position: relative;
  }
  li {
    position: absolute;
    inset-inline: 0;
    display: grid;
    grid-template: minmax(0, 1fr) / minmax(0, 1fr);
  }
</style>
