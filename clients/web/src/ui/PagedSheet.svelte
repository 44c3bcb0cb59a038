<!--
  A dialog for many subjects. It starts with an overview: its children, among which each `SheetPage`
  is one row. Choosing a row replaces the overview with that page, and adds a back button.
-->
<script lang="ts" module>
  import { createContext } from 'svelte'

  /**
   * The page that is open in the sheet. `row` is the button that opened it, which gets the focus
   * back when the page closes.
   */
  interface OpenPage {
    title: string
    row: HTMLElement
  }

  export const [getPages, setPages] = createContext<{ open: OpenPage | undefined }>()
</script>

<script lang="ts">
  import { tick, type Snippet } from 'svelte'
  import Sheet from './Sheet.svelte'

  const {
    title,
    backLabel,
    close,
    children,
  }: { title: string; backLabel: string; close: () => void; children: Snippet } = $props()
  const pages = $state<{ open: OpenPage | undefined }>({ open: undefined })
  setPages(pages)

  let sheet: Sheet

  export const dismiss = () => sheet.dismiss()

  async function back() {
    const row = pages.open?.row
    pages.open = undefined
    await tick()
    row?.focus()
  }
</script>

<Sheet
  bind:this={sheet}
  title={pages.open?.title ?? title}
  {close}
  back={pages.open && { label: backLabel, go: back }}
  tall
>
  <div class:open={pages.open}>{@render children()}</div>
</Sheet>

<style>
  .open > :global(:not(.sheet-page, dialog)) {
    display: none !important;
  }
</style>
