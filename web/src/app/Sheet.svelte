<!-- A modal dialog. The browser traps and restores the focus. -->
<script lang="ts">
  import type { Snippet } from 'svelte'
  import Icon from './Icon.svelte'

  const { title, close, children }: { title: string; close: () => void; children: Snippet } = $props()
  let dialog: HTMLDialogElement
  $effect(() => dialog.showModal())
</script>

<dialog bind:this={dialog} onclose={close} aria-labelledby="sheet-title">
  <header>
    <h2 id="sheet-title">{title}</h2>
    <button class="icon" onclick={() => dialog.close()} aria-label="Close"><Icon name="close" /></button>
  </header>
  {@render children()}
</dialog>

<style>
  dialog { width: min(30rem, 94vw); max-height: 86dvh; padding: 1.2rem; border: 1px solid var(--line); border-radius: var(--round); background: var(--panel); color: var(--ink); overflow: auto; }
  dialog::backdrop { background: rgb(0 0 0 / 45%); }
  header { display: flex; align-items: center; justify-content: space-between; margin-bottom: 0.8rem; }
  h2 { font-size: 1.15rem; }
</style>
