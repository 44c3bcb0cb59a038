// Test support: an application on another origin, which embeds the built package in
// `elements/dist`.
//
// Like those of real applications, its styles and its content security policy make no allowances
// for the elements.

import { once } from 'node:events'
import { readFile } from 'node:fs/promises'
import http from 'node:http'
import { extname } from 'node:path'
import { fileURLToPath } from 'node:url'
import { build } from 'vite'
import { cluster, onCleanup, proxy, visit } from './harness.mjs'

const PACKAGE = new URL('../../../elements/dist/', import.meta.url)
const PAGE = `<!doctype html>
  <html lang="fr"><meta charset="utf-8"><title>Shop</title>
  <link rel="icon" href="data:,"><link rel="stylesheet" href="/shop.css">
  <header><h1>Shop</h1><input aria-label="Find a product"></header><main></main>`
const STYLES = `
  html { font-size: 62.5%; --accent: rgb(90, 0, 90) }
  body { color: darkred; font: italic 12px/3 serif; letter-spacing: 2px; text-align: center }
  button, textarea { display: none !important }
  .order { color: var(--accent) }`

/** The files that the React page's bundle fetches, such as the encryption module, by path. */
const reactAssets = new Map()

/** Bundles React's development build, since only that has StrictMode. */
async function buildReactPage() {
  const { output } = await build({
    configFile: false,
    logLevel: 'error',
    resolve: { dedupe: ['react'] },
    define: { 'process.env.NODE_ENV': '"development"' },
    build: {
      write: false,
      minify: false,
      rolldownOptions: {
        input: fileURLToPath(new URL('react-page.jsx', import.meta.url)),
        output: { codeSplitting: false },
      },
    },
  })
  for (const { fileName, source } of output.slice(1)) reactAssets.set(`/${fileName}`, source)
  return output[0].code
}

async function answer({ pathname, searchParams }) {
  if (pathname === '/') return ['text/html', PAGE]
  if (pathname === '/shop.css') return ['text/css', STYLES]
  if (pathname === '/react.js') return ['text/javascript', await buildReactPage()]
  if (pathname === '/token') {
    const session = await cluster.backend.createSession(searchParams.get('user'))
    return ['application/json', JSON.stringify(session)]
  }
  const type = extname(pathname) === '.wasm' ? 'application/wasm' : 'text/javascript'
  return [type, reactAssets.get(pathname) ?? (await readFile(new URL(`.${pathname}`, PACKAGE)))]
}

/** Serves the application and the package until the scenario ends. Returns the origin. */
async function serve(headers, requested) {
  const server = http.createServer((request, response) => {
    requested.push(request.url)
    answer(new URL(request.url, 'http://localhost')).then(
      ([type, body]) => response.writeHead(200, { 'content-type': type, ...headers }).end(body),
      (error) => response.writeHead(500).end(String(error)),
    )
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  onCleanup(() => server.close().closeAllConnections())
  return `http://127.0.0.1:${server.address().port}`
}

/**
 * Opens the application as a `Person`.
 *
 * In the page, `shop.url` and `shop.tokenOf(user)` are available, and `shop.errors` lists the
 * errors that the page has received. In the result, `embed` adds an element and only then loads the
 * package, and `requested` lists the paths that were fetched.
 *
 * With `usesCdn`, the package comes from a third origin. `directives` replaces the part of the
 * content security policy that encryption needs.
 */
export async function visitApplication(name, { usesCdn = false, directives } = {}) {
  const { host } = new URL(proxy.url)
  const requested = []
  const cdn = usesCdn ? await serve({ 'access-control-allow-origin': '*' }, requested) : ''
  const policy = [
    "default-src 'self'; img-src blob: data:",
    `connect-src 'self' ${cdn} http://${host} ws://${host} https: wss:`,
    directives ?? `script-src 'self' ${cdn} 'wasm-unsafe-eval'`,
    ...(usesCdn ? [`worker-src blob: ${cdn}`] : []),
  ].join('; ')
  const origin = await serve({ 'content-security-policy': policy }, requested)
  const person = await visit(name, { url: `${origin}/#cart` })
  const { page } = person
  await page.evaluate((url) => {
    const tokenOf = (user) => async () => (await fetch(`/token?user=${user}`)).json()
    window.shop = { url, tokenOf, errors: [] }
    addEventListener('synod-error', (event) => {
      event.preventDefault()
      window.shop.errors.push({ code: event.detail.code, message: event.detail.message })
    })
  }, proxy.url)

  async function embed(tag, properties = {}) {
    const index = await page.locator(tag).count()
    await page.evaluate(
      ([tag, properties, name]) => {
        const { url, tokenOf } = window.shop
        const element = document.createElement(tag)
        Object.assign(element, { url, token: tokenOf(name), ...properties })
        document.querySelector('main').append(element)
      },
      [tag, properties, name],
    )
    await page.evaluate(async (url) => void (await import(url)), `${cdn || origin}/index.js`)
    return page.locator(tag).nth(index)
  }
  return { person, page, embed, requested }
}
