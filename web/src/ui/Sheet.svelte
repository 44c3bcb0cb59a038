<!-- A modal dialog. The browser traps and restores the focus. Dialogs can be nested. -->
<script lang="ts">
  import type { Snippet } from 'svelte'
  import { sharedText } from '../i18n'
  import Icon from './Icon.svelte'

  const { title, close, children }: { title: string; close: () => void; children: Snippet } = $props()
  const titleId = $props.id()
  let dialog: HTMLDialogElement
  $effect(() => dialog.showModal())

  /** Closes the dialog and, unlike removing the component, restores the focus. */
  export function dismiss() { dialog?.close() }
</script>

<dialog bind:this={dialog} onclose={close} aria-labelledby={titleId}>
  <header>
    <h2 id={titleId}>{title}</h2>
    <button class="icon" onclick={dismiss} aria-label={sharedText('ui.close')}><Icon name="close" /></button>
  </header>
  {@render children()}
</dialog>

<style>
  dialog { width: min(30rem, 94vw); max-height: 86dvh; padding: 1.2rem; border: 1px solid var(--line); border-radius: var(--round); background: var(--panel); color: var(--ink); overflow: auto; }
  dialog::backdrop { background: rgb(0 0 0 / 45%); }
  header { display: flex; align-items: center; justify-content: space-between; margin-bottom: 0.8rem; }
  h2 { font-size: 1.15rem; }
</style>
