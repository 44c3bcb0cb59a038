// Actions on a page's media elements and object URLs.

import { until } from './until.mjs'

/** Seeks, and waits until playback has passed that position. `element` is a locator. */
export async function playFrom(element, seconds) {
  await until('the metadata is loaded', () =>
    element.evaluate((media) => media.readyState > 0 && Number.isFinite(media.duration)),
  )
  await element.evaluate((media, seconds) => {
    media.currentTime = seconds
    media.play().catch(() => {})
  }, seconds)
  await until(`it plays from ${seconds} s`, () =>
    element.evaluate((media, seconds) => {
      // Ignore the error that Firefox reports on a machine without sound output. Playback continues
      // despite it.
      const hasFailed = media.error && !media.error.message.includes('OnMediaSinkAudioError')
      return (
        !hasFailed &&
        !media.seeking &&
        media.currentTime > seconds + 0.1 &&
        media.currentTime < seconds + 25
      )
    }, seconds),
  )
}

/**
 * Records the object URLs that the page creates from now on. Returns a function that lists the
 * content type of each URL that has not been revoked.
 */
export async function watchObjectUrls(page) {
  await page.evaluate(() => {
    const { createObjectURL, revokeObjectURL } = URL
    const open = (globalThis.openUrls = new Map())
    URL.createObjectURL = (blob) => {
      const url = createObjectURL(blob)
      open.set(url, blob.type)
      return url
    }
    URL.revokeObjectURL = (url) => {
      open.delete(url)
      revokeObjectURL(url)
    }
  })
  return () => page.evaluate(() => [...globalThis.openUrls.values()])
}

/**
 * Pastes or drops `files` on an element. `files` has the same form as for `setInputFiles`, and
 * `type` is the type of the event.
 */
export function transferFiles(element, type, files) {
  const encoded = files.map(({ buffer, ...file }) => ({
    ...file,
    bytes: buffer.toString('base64'),
  }))
  return element.evaluate(
    (target, [type, files]) => {
      const data = new DataTransfer()
      for (const { name, mimeType, bytes } of files) {
        data.items.add(
          new File([Uint8Array.from(atob(bytes), (letter) => letter.charCodeAt(0))], name, {
            type: mimeType,
          }),
        )
      }
      const init = { bubbles: true, cancelable: true, clipboardData: data, dataTransfer: data }
      target.dispatchEvent(
        type === 'paste' ? new ClipboardEvent(type, init) : new DragEvent(type, init),
      )
    },
    [type, encoded],
  )
}

/** Holds the page's requests that `matches` accepts, until the returned function is called. */
export async function holdRequests(page, pattern, matches = () => true) {
  let release
  const released = new Promise((resolve) => {
    release = resolve
  })
  await page.route(pattern, async (route) => {
    if (matches(route.request())) await released
    await route.fallback()
  })
  return release
}
