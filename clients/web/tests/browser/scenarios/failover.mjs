// The page while a node dies.

import assert from 'node:assert/strict'
import { makeVideo } from '../support/files.mjs'
import { cluster, join, proxy, scenario } from '../support/harness.mjs'
import { playFrom } from '../support/media.mjs'

scenario(
  'users do not notice a killed node',
  async () => {
    const [sam, tom] = await Promise.all([join('sam', { udp: true }), join('tom')])
    const node = proxy.node()
    // Una's page bypasses the proxy, and is served directly by the node that the proxy uses.
    const una = await join('una', { url: cluster.plainUrl(node), trusts: true })
    await una.openDirect('tom')
    await una.send('my node lives')
    await una.seesState('my node lives', 'delivered')
    await sam.openDirect('tom')
    await tom.openDirect('sam')
    await sam.page.locator('form input[type=file]').setInputFiles({
      name: 'clip.webm',
      mimeType: 'video/webm',
      buffer: await makeVideo(sam.page, 240, 12 << 20),
    })
    await sam.send('before')
    await tom.sees('before')
    const video = tom.page.locator('video')
    await playFrom(video, 0)
    await cluster.kill(node)
    await playFrom(video, 220)
    await sam.send('during')
    await tom.send('me too')
    await tom.sees('during')
    await sam.sees('me too')
    await sam.seesState('during', 'read')
    assert.equal(await sam.page.getByText('Offline').count(), 0)
    assert.deepEqual([...(await sam.texts())].sort(), ['before', 'during', 'me too'])
    await una.send('my node is gone')
    await una.seesState('my node is gone', 'delivered')
    await una.search('lives', /my node lives/) // REST calls follow the connection.
  },
  { killsNodes: true },
)
