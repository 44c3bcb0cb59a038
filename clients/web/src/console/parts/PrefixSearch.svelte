<!-- A search field that calls `search` once the operator pauses typing. -->
<script lang="ts">
  import { untrack } from 'svelte'

  const TYPING_PAUSE_MS = 250

  const {
    label,
    prefix,
    search,
  }: { label: string; prefix: string; search: (prefix: string) => void } = $props()
  let typed = $state(untrack(() => prefix))

  $effect(() => {
    const wanted = typed.trim()
    if (wanted === prefix) return
    const timer = setTimeout(() => search(wanted), TYPING_PAUSE_MS)
    return () => clearTimeout(timer)
  })
</script>

<div class="toolbar">
  <input
    type="search"
    bind:value={typed}
    aria-label={label}
    placeholder={label}
    autocapitalize="none"
    maxlength="255"
  />
</div>
