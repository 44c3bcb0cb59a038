// Pictures, video, voice notes, and hostile files.

import assert from 'node:assert/strict'
import { mkdir, truncate, writeFile } from 'node:fs/promises'
import { waitForKeyPackages } from '../support/encryption.mjs'
import { DOT, drawPicture, makeVideo, pixelBomb } from '../support/files.mjs'
import {
  axe,
  cluster,
  join,
  peer,
  PHONE,
  scenario,
  screenshot,
  until,
} from '../support/harness.mjs'
import { holdRequests, playFrom, transferFiles, watchObjectUrls } from '../support/media.mjs'

async function inspect(page, name) {
  await screenshot(page, name)
  for (const colorScheme of ['dark', 'light']) {
    await page.emulateMedia({ colorScheme })
    await axe(page, `${name}, ${colorScheme}`)
  }
}

async function encrypt(sender, reader) {
  await waitForKeyPackages(sender, reader.name)
  await sender.client.encryption.enable({ kind: 'direct', name: reader.name })
  await sender.send(reader.name, 'keys first')
  await reader.sees('keys first')
}

const fitsWidth = (page) =>
  page.getByRole('log').evaluate((log) => log.scrollWidth <= log.clientWidth)

scenario(
  'pasted and dropped pictures keep their shape, load without a jump, and open in the viewer',
  async () => {
    const [person, friend] = await Promise.all([join('photo-sender'), peer('photo-friend')])
    const { page } = person
    const openUrls = await watchObjectUrls(page)
    await person.openDirect(friend.name)
    const shapes = {
      'tall.jpg': [900, 1600],
      'panorama.jpg': [6000, 300],
      'dot.png': [1, 1],
      'strip.png': [40, 4000],
    }
    const files = []
    for (const [name, [width, height]] of Object.entries(shapes)) {
      const mimeType = name.endsWith('png') ? 'image/png' : 'image/jpeg'
      files.push({ name, mimeType, buffer: await drawPicture(page, width, height, mimeType) })
    }
    await transferFiles(page.getByRole('log'), 'paste', [
      files[0],
      { name: 'wrong.png', mimeType: 'image/png', buffer: DOT },
    ])
    await transferFiles(page.getByRole('log'), 'dragover', files.slice(2, 3))
    await page.getByText('Drop files to attach them').waitFor()
    await screenshot(page, 'drop')
    await transferFiles(page.getByRole('log'), 'drop', files.slice(1))
    const previews = page.getByRole('list', { name: 'Files to send' }).locator('img')
    await until('all have previews', async () => (await previews.count()) === 5)
    await inspect(page, 'previews')
    await page.getByRole('button', { name: 'Remove wrong.png' }).click()
    await person.send('album')
    const { uris, attachments } = await friend.sees(person.name, 'album')
    assert.deepEqual(
      attachments.map(({ name }) => name),
      Object.keys(shapes),
    )
    assert.deepEqual(
      uris.map((uri) => uri.split('#')[1]),
      Object.values(shapes).map(([width, height]) => `width=${width}&height=${height}`),
    )

    const release = await holdRequests(page, '**/asset/*')
    const tall = new File([files[0].buffer], 'tall.jpg', { type: 'image/jpeg' })
    await friend.send(person.name, 'replies', { files: [{ file: tall, width: 900, height: 1600 }] })
    await friend.send(person.name, 'no dimensions', { files: [tall] })
    await person.sees('no dimensions')
    const heights = () =>
      Promise.all(
        ['replies', 'no dimensions'].map(
          async (text) => (await person.message(text).boundingBox()).height,
        ),
      )
    const before = await heights()
    release()
    for (const text of ['replies', 'no dimensions'])
      await person.message(text).locator('img').waitFor()
    assert.deepEqual(await heights(), before)
    for (const viewport of [PHONE, page.viewportSize()]) {
      await page.setViewportSize(viewport)
      const { width, height } = await person.message('replies').locator('img').boundingBox()
      assert.ok(Math.abs(width / height - 900 / 1600) < 0.01, `${width} × ${height}`)
      assert.ok(await fitsWidth(page))
    }
    const isWhole = (images) =>
      images.every(
        (image) =>
          image.height <= image.closest('.frame').offsetHeight &&
          getComputedStyle(image).objectFit === 'scale-down',
      )
    // Only an album crops its pictures.
    assert.ok(await page.locator('article .files > .frame img').evaluateAll(isWhole))
    const thumbnail = person.message('album').getByRole('button', { name: 'View tall.jpg' })
    await thumbnail.scrollIntoViewIfNeeded()
    await inspect(page, 'pictures')

    await thumbnail.press('Enter')
    const viewer = page.getByRole('dialog', { name: 'Picture viewer' })
    await viewer.getByRole('img', { name: 'tall.jpg' }).waitFor()
    for (const [key, name] of [
      ['ArrowRight', 'panorama.jpg'],
      ['ArrowRight', 'dot.png'],
      ['ArrowRight', 'strip.png'],
      ['ArrowRight', 'tall.jpg'],
    ]) {
      await page.keyboard.press(key)
      const { x, y, width, height } = await viewer.getByRole('img', { name }).boundingBox()
      assert.ok(
        x >= 0 &&
          y >= 0 &&
          x + width <= page.viewportSize().width &&
          y + height <= page.viewportSize().height,
        name,
      )
    }
    await inspect(page, 'viewer')
    await viewer.getByRole('button', { name: 'Zoom' }).click()
    const zoomed = viewer.getByRole('img', { name: 'tall.jpg' })
    await until('it has its own size', async () => (await zoomed.boundingBox()).height === 1600)
    await viewer.getByRole('button', { name: 'Previous picture' }).click()
    assert.equal(await person.download('Save strip.png'), files[3].buffer.toString())
    await page.keyboard.press('Escape')
    await viewer.waitFor({ state: 'detached' })
    assert.ok(await thumbnail.evaluate((button) => button === document.activeElement))
    await person.openDirect(person.name)
    await until('the pictures are released', async () =>
      (await openUrls()).every((type) => !type.startsWith('image/')),
    )
  },
)

scenario(
  'each file shows its progress, an upload can be cancelled, and an oversized file is refused',
  async () => {
    const [person, friend] = await Promise.all([join('upload-sender'), peer('upload-friend')])
    const { page } = person
    await person.openDirect(friend.name)
    const uploads = []
    page.on('request', (request) => {
      if (request.url().includes('/v1/uploads')) uploads.push(request.method())
    })
    const sparse = `${cluster.data}/media/huge.webm`
    await mkdir(`${cluster.data}/media`)
    await writeFile(sparse, '')
    await truncate(sparse, 2 ** 30 + 1)
    await page.locator('form input[type=file]').setInputFiles(sparse)
    await page.getByRole('alert').getByText('huge.webm is too large. The limit is 1 GB.').waitFor()
    assert.deepEqual(uploads, ['OPTIONS'])

    const release = await holdRequests(
      page,
      '**/v1/uploads/*',
      (request) => request.method() === 'PATCH',
    )
    await page.locator('form input[type=file]').setInputFiles([
      { name: 'first.png', mimeType: 'image/png', buffer: await drawPicture(page, 300, 200) },
      { name: 'second.bin', mimeType: 'application/octet-stream', buffer: Buffer.alloc(4 << 20) },
      { name: 'third.txt', mimeType: 'text/plain', buffer: Buffer.from('third') },
    ])
    await person.send('never mind')
    const fractions = () =>
      person
        .message('never mind')
        .getByRole('progressbar')
        .evaluateAll((bars) => bars.map(({ value }) => value).join())
    await until('the second file is under way', async () => (await fractions()) === '1,0.25,0')
    await inspect(page, 'uploading')
    await page.getByRole('button', { name: 'Do not send' }).click()
    // The upload request that the test is still holding back must not delay the next message.
    await person.send('instead')
    await friend.sees(person.name, 'instead')
    await until('the partial upload is deleted', () => uploads.includes('DELETE'))
    release()
    assert.deepEqual(await friend.texts(person.name), ['instead'])
    assert.deepEqual(
      uploads.filter((method) => ['POST', 'PATCH'].includes(method)),
      ['POST', 'POST', 'PATCH'],
    )
  },
)

scenario(
  'video streams with ranges and outlives its link, and encrypted video downloads first',
  async () => {
    const [person, friend] = await Promise.all([
      join('video-reader', { serviceWorker: true }),
      peer('video-sender'),
    ])
    const { page } = person
    await until('the service worker controls the page', () =>
      page.evaluate(() => navigator.serviceWorker.controller !== null),
    )
    const responses = []
    const openUrls = await watchObjectUrls(page)
    page.on('response', (response) => {
      if (/\/asset(-links)?\//.test(response.url())) responses.push(response)
    })
    const rangeOf = (response) => response.headers()['content-range'].match(/\d+/g).map(Number)
    await person.openDirect(friend.name)
    const clip = async (bytes) => {
      return {
        file: new File([await makeVideo(page, 240, bytes)], 'clip.webm', { type: 'video/webm' }),
        width: 320,
        height: 180,
        durationMs: 240_000,
      }
    }
    await friend.send(person.name, 'streamed', { files: [await clip(16 << 20)] })
    const video = person.message('streamed').locator('video')
    await playFrom(video, 220)
    assert.ok(
      responses.every((response) => response.status() === 206 && !response.fromServiceWorker()),
    )
    assert.ok(
      responses.some(
        (response) => response.url().includes('/asset-links/') && rangeOf(response)[0] > 14 << 20,
      ),
      'it asked for the end',
    )
    assert.deepEqual(await openUrls(), [])

    // Make the video's asset link (its signed download URL) respond as if it had expired. The
    // middle of the video was never fetched, so playing that part needs the link.
    const expired = await video.evaluate(({ src }) => src)
    let refusals = 0
    const links = []
    page.on('request', (request) => {
      if (request.url().endsWith('/link')) links.push(request)
    })
    await page.context().route(
      (url) => url.href === expired && links.length === 0,
      (route) => {
        refusals += 1
        return route.fulfill({ status: 404 })
      },
    )
    await playFrom(video, 150)
    assert.ok(refusals > 0 && links.length === 1, `${refusals} refusals, ${links.length} new links`)
    await video.evaluate((media) => media.pause())

    await encrypt(friend, person)
    await friend.send(person.name, 'sealed', { files: [await clip(3 << 20)] })
    const sealed = person.message('sealed')
    const release = await holdRequests(
      page.context(),
      '**/asset/*',
      (request) => !request.headers().range.startsWith('bytes=0-'),
    )
    await sealed.getByRole('button', { name: 'Play clip.webm' }).click()
    await until('a part is downloaded', () =>
      sealed.getByRole('progressbar').evaluate(({ value }) => value > 0),
    )
    await inspect(page, 'video')
    release()
    await until('it starts by itself', () =>
      sealed.locator('video').evaluate(({ currentTime }) => currentTime > 0),
    )
    await playFrom(sealed.locator('video'), 200)
    assert.deepEqual(await openUrls(), ['video/webm'])
    await person.openDirect(person.name)
    await until('the video is released', async () => (await openUrls()).length === 0)
  },
)

scenario(
  'a voice note is recorded, releases the microphone, and plays with its duration',
  async () => {
    const [person, friend] = await Promise.all([join('voice-sender'), peer('voice-friend')])
    const { page, context } = person
    await person.openDirect(friend.name)
    await page.evaluate(() => {
      const { mediaDevices } = navigator
      const request = mediaDevices.getUserMedia.bind(mediaDevices)
      globalThis.tracks = []
      mediaDevices.getUserMedia = async (constraints) => {
        const stream = await request(constraints)
        globalThis.tracks.push(...stream.getTracks())
        return stream
      }
    })
    const microphones = () =>
      page.evaluate(() => globalThis.tracks.map(({ readyState }) => readyState).join())
    const record = () => page.getByRole('button', { name: 'Record a voice note' }).click()
    await context.grantPermissions([])
    await record()
    await page.getByRole('alert').getByText('The microphone is blocked').waitFor()
    await context.grantPermissions(['microphone'])
    await record()
    await page.getByRole('timer').waitFor()
    await page.keyboard.press('Escape')
    assert.equal(await microphones(), 'ended')

    await record()
    await inspect(page, 'recording')
    await until(
      'two seconds are recorded',
      async () => (await page.getByRole('timer').textContent()) >= '0:02',
    )
    await page.getByRole('button', { name: 'Send the voice note' }).click()
    const { uris } = await friend.sees(person.name, (message) => message.uris.length > 0)
    assert.equal(await microphones(), 'ended,ended')
    assert.equal((await friend.messages(person.name)).length, 1)

    // The friend sends a copy of the voice note back. The copy is not in the page's cache, so the
    // page streams it.
    const durationMs = Number(/durationMs=(\d+)/.exec(uris[0])[1])
    const file = new File([await friend.client.files.download(uris[0])], 'note.webm', {
      type: 'audio/webm',
    })
    await friend.send(person.name, 'echo', { files: [{ file, durationMs, voice: true }] })
    const echo = person.message('echo')
    const audio = person.message('echo').locator('audio')
    await echo.getByRole('slider').fill('1')
    await audio.evaluate((media) =>
      media.addEventListener('play', () => {
        media.startedAt = media.currentTime
      }),
    )
    await echo.getByRole('button', { name: 'Play Voice note' }).click()
    await until('it plays', () =>
      audio.evaluate(({ currentTime, startedAt }) => currentTime > startedAt),
    )
    const { duration, startedAt, src } = await audio.evaluate(({ duration, startedAt, src }) => ({
      duration,
      startedAt,
      src,
    }))
    assert.ok(startedAt >= 1 && src.includes('/asset-links/'), `${src} from ${startedAt} s`)
    assert.ok(
      duration > 1 && duration < durationMs / 1_000 + 1,
      `${duration} s of ${durationMs} ms`,
    )
    await inspect(page, 'voice')

    await record()
    await page.getByRole('timer').waitFor()
    await person.openDirect(person.name)
    await until(
      'leaving releases the microphone',
      async () => (await microphones()) === 'ended,ended,ended',
    )
  },
)

scenario('hostile attachments run no script and break nothing', async () => {
  const [person, attacker] = await Promise.all([
    join('file-victim', { viewport: PHONE }),
    peer('file-attacker'),
  ])
  const { page, context } = person
  const openUrls = await watchObjectUrls(page)
  const foreign = []
  context.on('request', (request) => {
    if (request.url().includes('evil.example')) foreign.push(request.url())
  })
  await person.openDirect(attacker.name)
  const script = '<script>localStorage.attacked = 1</script>'
  const svg = `<svg xmlns="http://www.w3.org/2000/svg" width="9" height="9">${script}</svg>`
  const playlist =
    '#EXTM3U\n#EXT-X-TARGETDURATION:1\n#EXTINF:1,\nhttps://evil.example/a.ts\n#EXT-X-ENDLIST\n'
  const file = (name, type, ...parts) => new File(parts, name, { type })
  await attacker.send(person.name, 'plaintext', {
    files: [file('list.mp4', 'video/mp4', playlist), file('plain.svg', 'image/svg+xml', svg)],
  })
  await person.message('plaintext').getByRole('button', { name: 'Play list.mp4' }).click()
  await person.message('plaintext').getByText('This file is damaged').waitFor()

  // Repeat the attack with encryption, where the cluster cannot correct the files' types and names.
  await encrypt(attacker, person)
  const longName = `<img src=x onerror=alert(1)>${'W'.repeat(3_000)}\u202etxt.exe`
  await attacker.send(person.name, 'encrypted', {
    files: [
      file('page.png', 'image/png', script),
      file('drawing.png', 'image/png', svg),
      { file: file('bomb.png', 'image/png', pixelBomb(10_000)), width: 200, height: 160 },
      { file: file('polyglot.png', 'image/png;,text/html', DOT, script), width: 1, height: 4e9 },
      file('page.html', 'text/html', script),
      file('page.mp3', 'audio/mpeg', script),
      file('broken.webm', 'video/webm', Buffer.from('1a45dfa3', 'hex'), script),
      file(longName, 'text/plain', 'text'),
    ],
  })
  const message = person.message('encrypted').last()
  for (const name of ['page.png', 'drawing.png'])
    await message.getByRole('button', { name }).getByText('This file is damaged').waitFor()
  await message.getByText('This picture is too large to be shown.').waitFor()
  for (const name of ['Play page.mp3', 'Play broken.webm'])
    await message.getByRole('button', { name }).click()
  await until('neither plays', async () => (await message.getByRole('alert').count()) === 2)
  await screenshot(page, 'hostile')
  await axe(page)
  assert.ok(await fitsWidth(page))
  assert.doesNotMatch(await message.textContent(), /\u202e/)

  const tab = await context.newPage()
  await tab.goto(await message.getByRole('img', { name: 'polyglot.png' }).getAttribute('src'))
  assert.equal(await tab.evaluate(() => document.contentType), 'image/png')
  await tab.close()
  assert.equal(await person.download('Save page.html'), script)
  assert.deepEqual((await openUrls()).sort(), ['application/octet-stream', 'image/png'])
  assert.deepEqual([await page.evaluate(() => localStorage.attacked), foreign], [undefined, []])
})
