<!--
  A small panel that floats beside an element or a point, and stays on the screen. It is a modal dialog
  without a visible backdrop, so the browser draws it above everything, and traps and restores the focus.
-->
<script lang="ts">
  import { onMount, type Snippet } from 'svelte'
  import {
    autoUpdate,
    computePosition,
    flip,
    offset,
    shift,
    size,
    type Placement,
  } from '@floating-ui/dom'
  import { containEscape } from './escape'
  import type { Anchor } from './gestures'

  interface Props {
    anchor: Anchor
    label: string
    placement?: Placement
    /** The CSS part name by which an application's style sheet can select the popup. */
    part: string
    close: () => void
    children: Snippet
  }
  const { anchor, label, placement = 'bottom-start', part, close, children }: Props = $props()
  /** The gap to the edges of the screen. */
  const padding = 8
  let dialog: HTMLDialogElement
  /**
   * A click on the backdrop closes the popup only if the press also started there. Otherwise the
   * press that opened the popup, which ends on the backdrop, would close it again.
   */
  let pressStartedOnBackdrop = false

  /** Closes the popup and restores the focus at once, so that the caller can move it elsewhere. */
  export function dismiss() {
    dialog.close()
    close()
  }

  function onBackdropClick(event: MouseEvent) {
    if (event.target !== dialog) return
    event.preventDefault()
    if (pressStartedOnBackdrop) dismiss()
  }

  onMount(() => {
    // Remember the anchor's position, because the anchor may disappear while the popup is open, as
    // a message does when it is deleted.
    let place =
      anchor instanceof Element ? anchor.getBoundingClientRect() : new DOMRect(anchor.x, anchor.y)
    const element = anchor instanceof Element ? anchor : undefined
    const reference = {
      getBoundingClientRect: () =>
        element?.isConnected ? (place = element.getBoundingClientRect()) : place,
    }
    const panel = dialog
    panel.showModal()
    const middleware = [
      offset(4),
      flip({ padding }),
      shift({ padding, crossAxis: true }),
      size({
        padding,
        apply: ({ availableHeight }) => void (panel.style.maxHeight = `${availableHeight}px`),
      }),
    ]
    return autoUpdate(reference, panel, () => {
      void computePosition(reference, panel, { strategy: 'fixed', placement, middleware }).then(
        ({ x, y }) => Object.assign(panel.style, { left: `${x}px`, top: `${y}px` }),
      )
    })
  })
</script>

<dialog
  bind:this={dialog}
  {part}
  aria-label={label}
  {@attach containEscape}
  oncancel={(event) => {
    event.preventDefault()
    dismiss()
  }}
  onpointerdown={({ target }) => (pressStartedOnBackdrop = target === dialog)}
  onclick={onBackdropClick}
  oncontextmenu={onBackdropClick}
>
  <div>{@render children()}</div>
</dialog>

<style>
  dialog {
    position: fixed;
    inset: 0 auto auto 0;
    width: max-content;
    max-width: calc(100vw - 1rem);
    margin: 0;
    padding: 0;
    border: 1px solid var(--line);
    border-radius: var(--round);
    background: var(--panel);
    color: var(--ink);
    box-shadow: 0 0.5rem 2rem rgb(0 0 0 / 22%);
    overflow: auto;
    overscroll-behavior: contain;
  }
  dialog::backdrop {
    background: none;
  }
  @media (hover: none) {
    dialog::backdrop {
      background: rgb(0 0 0 / 25%);
    }
  }
</style>
