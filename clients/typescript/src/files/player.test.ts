// Tests of how a player recovers, with a fake media element.

import { expect, test, vi } from 'vitest'
import { attachPlayer, type MediaUrl } from './player.js'

class FakeElement extends EventTarget {
  currentTime = 0
  duration = 60
  paused = true
  playbackRate = 1
  url = ''

  constructor(private readonly accepts: (url: string) => boolean) {
    super()
  }

  set src(url: string) {
    Object.assign(this, { url, currentTime: 0, paused: true, seeking: false, playbackRate: 1 })
    queueMicrotask(() => this.fire(this.accepts(url) ? 'loadedmetadata' : 'error'))
  }
  async play() {
    this.paused = false
  }
  removeAttribute() {
    this.url = ''
  }
  load() {}
  fire(type: string) {
    this.dispatchEvent(new Event(type))
  }
}

function start(accepts: (url: string) => boolean, fields: Partial<MediaUrl> = {}) {
  const element = new FakeElement(accepts)
  const controller = new AbortController()
  const onError = vi.fn()
  const unreleased = new Set<string>()
  let count = 0
  const open = async (mustDownload: boolean): Promise<MediaUrl> => {
    const url = mustDownload ? 'blob' : `link ${(count += 1)}`
    unreleased.add(url)
    return {
      url,
      size: 1,
      release: () => unreleased.delete(url),
      isOtherNode: false,
      isStale: () => false,
      ...(!mustDownload && fields),
    }
  }
  const loaded = attachPlayer(element as unknown as HTMLMediaElement, open, {
    signal: controller.signal,
    onError,
  })
  return { element, controller, onError, unreleased, loaded }
}

const nextTask = () => new Promise((resolve) => setTimeout(resolve))

test('each failure at a new position continues with a new link, and aborting releases everything', async () => {
  const { element, controller, onError, unreleased, loaded } = start(() => true)
  await loaded
  for (const [url, currentTime] of [
    ['link 2', 10],
    ['link 3', 20],
  ] as const) {
    element.fire('play')
    await nextTask()
    Object.assign(element, { currentTime, paused: true, playbackRate: 2 }).fire('error')
    await nextTask()
    expect(element).toMatchObject({ url, currentTime, paused: false, playbackRate: 2 })
  }
  controller.abort()
  await nextTask()
  expect([element.url, unreleased.size, onError.mock.calls]).toEqual(['', 0, []])
})

test('a second failure at one position ends playback', async () => {
  await expect(start(() => false).loaded).rejects.toMatchObject({ code: 'unsupported_file' })
  const { element, onError, loaded } = start(() => true)
  await loaded
  element.currentTime = 10
  for (let failures = 0; failures < 2; failures += 1) {
    element.fire('error')
    await nextTask()
  }
  expect(onError.mock.calls).toMatchObject([[{ code: 'unsupported_file' }, { position: 10 }]])
})

test('waiting for data replaces the link only if the client has left its node', async () => {
  let isStale = false
  const { element, loaded } = start(() => true, { isStale: () => isStale })
  await loaded
  Object.assign(element, { seeking: true }).fire('seeking')
  await nextTask()
  expect(element.url).toBe('link 1')
  isStale = true
  await vi.waitFor(() => expect(element.url).toBe('link 2'), { timeout: 20_000 })
})

test('the file is downloaded if the page refuses links to another node', async () => {
  const { element, loaded } = start((url) => url === 'blob', { isOtherNode: true })
  await loaded
  expect(element.url).toBe('blob')
})
