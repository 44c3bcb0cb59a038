<!-- A modal dialog. The browser traps and restores the focus. Dialogs can be nested. -->
<script lang="ts">
  import type { Snippet } from 'svelte'
  import { sharedText } from '../i18n'
  import { containEscape } from './escape'
  import Icon from './Icon.svelte'

  interface Props {
    title: string
    close: () => void
    /** Shows a back button, with this label, before the title. */
    back?: { label: string; go: () => void }
    /** Keeps the header in place while the content changes, and fills the screen of a phone. */
    tall?: boolean
    children: Snippet
  }
  const { title, close, back, tall = false, children }: Props = $props()
  const titleId = $props.id()
  let dialog: HTMLDialogElement
  $effect(() => dialog.showModal())

  /**
   * Closes the dialog and restores the focus. Just removing the component would not restore the
   * focus.
   */
  export function dismiss() {
    dialog?.close()
  }
</script>

<dialog
  bind:this={dialog}
  class:tall
  part="dialog"
  {@attach containEscape}
  onclose={close}
  aria-labelledby={titleId}
>
  <header>
    {#if back}<button class="icon back" onclick={back.go} aria-label={back.label}>
        <Icon name="back" />
      </button>{/if}
    <h2 id={titleId}><bdi>{title}</bdi></h2>
    <button class="icon" onclick={dismiss} aria-label={sharedText('ui.close')}>
      <Icon name="close" />
    </button>
  </header>
  {@render children()}
</dialog>

<style>
  dialog {
    width: min(30rem, 94vw);
    max-height: 86dvh;
    padding: 1.2rem;
    border: 1px solid var(--line);
    border-radius: var(--round);
    background: var(--panel);
    color: var(--ink);
    overflow: auto;
  }
  dialog::backdrop {
    background: rgb(0 0 0 / 45%);
  }
  header {
    display: flex;
    align-items: center;
    justify-content: space-between;
    margin-bottom: 0.8rem;
  }
  h2 {
    flex: 1;
    min-width: 0;
    font-size: 1.15rem;
    overflow: clip;
    overflow-wrap: anywhere;
  }
  .back {
    margin-inline: -0.6rem 0.3rem;
  }
  .tall {
    margin-top: 7dvh;
    scroll-padding-top: 4.5rem;
  }
  .tall header {
    position: sticky;
    top: -1.2rem;
    z-index: 1;
    margin: -1.2rem -1.2rem 0.3rem;
    padding: 1.2rem 1.2rem 0.5rem;
    background: var(--panel);
  }
  .tall h2 {
    display: -webkit-box;
    -webkit-box-orient: vertical;
    -webkit-line-clamp: 3;
    line-clamp: 3;
  }
  @media (max-width: 30rem) {
    .tall {
      width: 100%;
      max-width: none;
      height: 100dvh;
      max-height: none;
      margin: 0;
      border: 0;
      border-radius: 0;
    }
  }
</style>
