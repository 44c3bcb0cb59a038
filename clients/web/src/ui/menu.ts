// Svelte attachments that keep a menu on the screen.

import type { Attachment } from 'svelte/attachments'

/** The gap between a popup and the edge of the screen. */
const EDGE_PX = 8

/**
 * Scrolls a menu that is part of a list into view, when it opens and when its size changes.
 *
 * The message log has its own resize observer, which keeps it scrolled to its end. Observers run in
 * the order of their creation, so this one runs after the log's and overrides it.
 */
export const revealMenu: Attachment<HTMLElement> = (menu) => {
  const sizes = new ResizeObserver(() =>
    menu.scrollIntoView({ block: 'nearest', inline: 'nearest' }),
  )
  sizes.observe(menu)
  return () => sizes.disconnect()
}

/**
 * Limits the height of a popup that opens upwards to the space above it in its pane. That space is
 * small while a phone's keyboard is open.
 */
export const fitAbove: Attachment<HTMLElement> = (popup) => {
  const fit = () => {
    const paneTop = popup.closest('section')?.getBoundingClientRect().top ?? 0
    const top = Math.max(paneTop, visualViewport?.offsetTop ?? 0)
    popup.style.maxHeight = `${popup.getBoundingClientRect().bottom - top - EDGE_PX}px`
  }
  const done = new AbortController()
  // Fit the popup again when the viewport changes, and on input. Typing can make the field below
  // the popup grow, which moves the popup.
  for (const [target, type] of [
    [visualViewport, 'resize'],
    [visualViewport, 'scroll'],
    [document, 'input'],
  ] as const) {
    target?.addEventListener(type, fit, { signal: done.signal })
  }
  fit()
  return () => done.abort()
}
