// Text that is slow to lay out.

import assert from 'node:assert/strict'
import { waitForKeyPackages } from '../support/encryption.mjs'
import { join, peer, scenario, screenshot } from '../support/harness.mjs'

/** Each of these texts is a single grapheme cluster of 63 kB. */
const LONG_CLUSTERS = [
  `a${'\u0301\u0316'.repeat(16_000)}`,
  `a${'\u0e33\u{1f3fd}'.repeat(9_000)}`,
  '©\u{1f3fd}\u200d'.repeat(7_000),
]
const LEGITIMATE = 'Tiếng Việt, שָׁלוֹם, नमस्ते, น้ำ, 👩🏽\u200d🚀, 🇩🇪'

/**
 * Checks the two sizes that the layout time depends on: the longest block and the longest grapheme
 * cluster.
 */
async function assertBounded(page) {
  const { block, cluster } = await page.evaluate(() => {
    const texts = [...document.querySelectorAll('p, .cut')].map(({ textContent }) => textContent)
    const clusters = texts.flatMap((text) =>
      Array.from(new Intl.Segmenter().segment(text), ({ segment }) => [...segment].length),
    )
    return {
      block: Math.max(...texts.map(({ length }) => length)),
      cluster: Math.max(...new Set(clusters)),
    }
  })
  assert.ok(
    block <= 1_510 && cluster <= 32,
    `a block has ${block} code units, and a character ${cluster} code points`,
  )
}

scenario(
  'a node refuses oversized characters, and the page bounds the text that a node cannot see',
  async () => {
    const [hedda, zalgo] = await Promise.all([join('hedda'), peer('zalgo')])
    const to = { kind: 'direct', name: 'hedda' }
    const first = await zalgo.send(to, LEGITIMATE)
    for (const text of LONG_CLUSTERS) {
      await assert.rejects(zalgo.send(to, text), { code: 'invalid_request' })
      await assert.rejects(zalgo.client.messages.update(first, { text }), {
        code: 'invalid_request',
        field: 'messageText',
      })
      await assert.rejects(zalgo.rest.send({ receiverId: 'hedda', messageText: text }), {
        code: 'invalid_request',
        field: 'messageText',
      })
    }
    await hedda.openDirect('zalgo')
    await hedda.sees(LEGITIMATE)
    await waitForKeyPackages(hedda, 'zalgo')
    await hedda.enableEncryption()
    await hedda.send('encrypted now')
    await zalgo.sees(to, 'encrypted now')

    // In the last text, backticks split the skin tone modifiers into short runs. Formatting would
    // remove the backticks, and so join the runs into one long cluster.
    for (const text of [...LONG_CLUSTERS, `${'\u{1f3fd}'.repeat(20)}\``.repeat(4)])
      await zalgo.send(to, text)
    await zalgo.send(to, `${'aא'.repeat(21_000)} the end`)
    const more = hedda.page.getByRole('button', { name: 'Show more' })
    await more.waitFor()
    await hedda.page.reload()
    await more.waitFor()
    await assertBounded(hedda.page)
    await screenshot(hedda.page, 'hostile-text')
    await more.click()
    await hedda.sees('the end')
    await assertBounded(hedda.page)
    await hedda.sendAndWait('still here')
  },
)
