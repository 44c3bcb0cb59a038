// The gestures that ask for a menu or a reply: a right click, a long press and a swipe.

import type { Attachment } from 'svelte/attachments'
import { on } from 'svelte/events'

/** What a popup opens beside: an element, or a point of the viewport in pixels. */
export type Anchor = HTMLElement | { x: number; y: number }

const LONG_PRESS_MS = 450
/** If a finger moves further than this, the touch no longer counts as a long press. */
const PRESS_TOLERANCE_PX = 10
/** A swipe counts if it ends at least this far from its start. */
const SWIPE_PX = 56

/** Whether the main input is a finger, and so the keyboard is probably on the screen. */
export const isTouchScreen = (): boolean =>
  matchMedia('(hover: none) and (pointer: coarse)').matches

const isWithin = (event: Event, selector: string) =>
  event.composedPath().some((target) => target instanceof Element && target.matches(selector))

/**
 * Calls `open` on a right click, a long press, or the keyboard's menu key. `open` returns false if there is no menu.
 * Selected text, and elements that match `except`, keep the browser's own menu.
 */
export function onContextMenu(
  open: (anchor: Anchor) => boolean,
  except = 'dialog',
): Attachment<HTMLElement> {
  return (element) => {
    let press: { x: number; y: number; timer: ReturnType<typeof setTimeout> } | undefined
    /**
     * Whether the current touch has opened the menu. If no finger is down, this refers to the last
     * touch.
     */
    let wasOpenedByTouch = false
    const cancel = () => {
      clearTimeout(press?.timer)
      press = undefined
    }
    const removers = [
      on(element, 'contextmenu', (event) => {
        const hasSelection =
          !press && getSelection()?.containsNode(element, true) && String(getSelection()) !== ''
        // Android also fires this event for a long press, which has already opened the menu.
        if (wasOpenedByTouch) return event.preventDefault()
        if (hasSelection || isWithin(event, except)) return
        const isTouch = press !== undefined
        cancel()
        if (!open({ x: event.clientX, y: event.clientY })) return
        wasOpenedByTouch = isTouch
        event.preventDefault()
      }),
      on(element, 'pointerdown', (event) => {
        cancel()
        wasOpenedByTouch = false
        if (event.pointerType === 'mouse' || !event.isPrimary || isWithin(event, except)) return
        const point = { x: event.clientX, y: event.clientY }
        press = {
          ...point,
          timer: setTimeout(() => (wasOpenedByTouch = open(point)), LONG_PRESS_MS),
        }
      }),
      on(element, 'pointermove', ({ clientX, clientY }) => {
        if (press && Math.hypot(clientX - press.x, clientY - press.y) > PRESS_TOLERANCE_PX) cancel()
      }),
      on(element, 'pointerup', cancel),
      on(element, 'pointercancel', cancel),
      // After a long press, the menu is under the finger. Lifting the finger must not click it.
      on(element, 'touchend', (event) => {
        if (wasOpenedByTouch && event.cancelable) event.preventDefault()
        wasOpenedByTouch = false
      }),
    ]
    return () => {
      cancel()
      for (const remove of removers) remove()
    }
  }
}

/**
 * Calls `done` after a finger has dragged the element along the direction of writing.
 *
 * During the drag, the CSS variable `--swipe` goes from 0 to 1. The swipe counts once it reaches 1.
 * The element needs `touch-action: pan-y`.
 */
export function onSwipe(
  isEnabled: () => boolean,
  done: () => void,
  except: string,
): Attachment<HTMLElement> {
  return (element) => {
    let start: { x: number; y: number } | undefined
    let progress = 0
    const show = (value: number) => {
      progress = value
      element.style.setProperty('--swipe', value > 0 ? String(value) : null)
    }
    const end = () => {
      start = undefined
      if (progress > 0) show(0)
    }
    const removers = [
      on(element, 'pointerdown', (event) => {
        end()
        if (
          event.pointerType === 'touch' &&
          event.isPrimary &&
          isEnabled() &&
          !isWithin(event, except)
        )
          start = { x: event.clientX, y: event.clientY }
      }),
      on(element, 'pointermove', ({ clientX, clientY }) => {
        if (!start) return
        const distance =
          (clientX - start.x) * (getComputedStyle(element).direction === 'rtl' ? -1 : 1)
        if (
          progress > 0 ||
          distance > Math.max(PRESS_TOLERANCE_PX, 2 * Math.abs(clientY - start.y))
        )
          show(Math.max(0, Math.min(1, distance / SWIPE_PX)))
      }),
      on(element, 'pointerup', () => {
        if (progress === 1) done()
        end()
      }),
      on(element, 'pointercancel', end),
    ]
    return () => removers.forEach((remove) => remove())
  }
}
