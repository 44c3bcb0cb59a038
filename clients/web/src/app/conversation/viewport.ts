// Finds out which messages of a scrolling log are on the screen. The element of each message has
// the id `message-<seq>`.

/** A message counts as seen even if up to this many pixels of its end are cut off. */
const TOLERANCE_PX = 8

export interface ShownMessage {
  seq: number
  element: HTMLElement
}

export const topOf = (element: Element): number => element.getBoundingClientRect().top
const bottomOf = (element: Element): number => element.getBoundingClientRect().bottom

/** Returns the log's messages, oldest first. */
export function shownMessages(log: HTMLElement): ShownMessage[] {
  return [...log.querySelectorAll<HTMLElement>('[id^="message-"]')].map((element) => ({
    seq: Number(element.id.slice('message-'.length)),
    element,
  }))
}

/** Returns the oldest message that is not wholly above the viewport. */
export function firstVisible(log: HTMLElement): ShownMessage | undefined {
  const top = topOf(log)
  return shownMessages(log).find(({ element }) => bottomOf(element) > top)
}

/** Returns the oldest message whose end is below the viewport. */
export function firstBelow(log: HTMLElement): ShownMessage | undefined {
  const bottom = bottomOf(log) + TOLERANCE_PX
  return shownMessages(log).find(({ element }) => bottomOf(element) > bottom)
}

/** Whether the user can see the log: it is within a visible window, and neither a thread nor the application hides it. */
export function isOnScreen(log: HTMLElement): boolean {
  const { top, right, bottom, left } = log.getBoundingClientRect()
  const isInWindow = bottom > 0 && right > 0 && top < innerHeight && left < innerWidth
  return isInWindow && !document.hidden && getComputedStyle(log).visibility === 'visible'
}
