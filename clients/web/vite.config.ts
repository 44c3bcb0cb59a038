// Builds the chat page, its service worker and the console.
import { appendFileSync, readFileSync, rmSync, symlinkSync } from 'node:fs'
import { dirname, extname, join, relative } from 'node:path'
import { fileURLToPath } from 'node:url'
import { svelte } from '@sveltejs/vite-plugin-svelte'
import { build, type Plugin, type Rolldown } from 'vite'
import { defineConfig } from 'vitest/config'

const node = process.env.SYNOD_URL ?? 'https://127.0.0.1:7400'
const proxied = { target: node, secure: false, ws: true }

/**
 * Removes the content security policy in development. The dev server injects styles from a script,
 * which the policy forbids.
 */
const stripCspInDev: Plugin = {
  name: 'strip-csp-in-dev',
  apply: 'serve',
  transformIndexHtml: (page) =>
    page.replace(/<meta http-equiv="Content-Security-Policy"[^>]*>/, ''),
}

const keptOnceFetched = (name: string) => ({
  tag: 'meta',
  attrs: { name: 'kept-once-fetched', content: `/${name}` },
  injectTo: 'head' as const,
})

/**
 * Adds to the chat page's HTML a list of the chunks that the page imports, at once or on demand, so
 * that the service worker caches them. Chunks that only the console imports are left out.
 *
 * The list consists of `link` elements with a made-up `rel` value, which browsers ignore. The code
 * highlighter is large and few users need it, so it is cached only once the page has fetched it.
 */
const listLazyChunks: Plugin = {
  name: 'list-lazy-chunks',
  apply: 'build',
  transformIndexHtml: {
    order: 'post',
    handler(page, { path, bundle = {}, chunk }) {
      const names = new Set(path === '/index.html' && chunk ? [chunk.fileName] : [])
      for (const name of names) {
        const file = bundle[name]
        if (file?.type !== 'chunk') continue
        for (const other of [
          ...file.imports,
          ...file.dynamicImports,
          ...(file.viteMetadata?.importedCss ?? []),
        ])
          names.add(other)
      }
      return [...names]
        .filter((name) => name in bundle && !page.includes(name))
        .sort()
        .map((name) =>
          name.startsWith('assets/highlighter-')
            ? keptOnceFetched(name)
            : { tag: 'link', attrs: { rel: 'kept', href: `/${name}` }, injectTo: 'head' as const },
        )
    },
  },
}

const MODULE_DIRECTORY = fileURLToPath(new URL('../wasm/dist', import.meta.url))
const MODULE_LICENSES = `
## The encryption module

The files assets/e2ee-*.wasm and assets/e2ee-*.js are compiled from Rust crates. Their licenses are
listed in clients/wasm/dist/THIRD-PARTY-LICENSES.md of Synod's source code.
`
const moduleFiles = (bundle: object) =>
  Object.keys(bundle)
    .filter((name) => /^assets\/e2ee-[\w-]+\.(js|wasm)$/.test(name))
    .sort()

/**
 * Ships the encryption module, which the SDK fetches when it needs it. The page's HTML lists the
 * module's two files, so that the service worker knows which version to keep in its cache.
 */
const shipEncryptionModule: Plugin = {
  name: 'ship-encryption-module',
  apply: 'build',
  transformIndexHtml: {
    order: 'post',
    handler: (_, { path, bundle = {} }) =>
      (path === '/index.html' ? moduleFiles(bundle) : []).map(keptOnceFetched),
  },
  // The build output is committed to the repository. Replace the copies of the module with symbolic
  // links, so that the repository has the module only once.
  writeBundle({ dir }, bundle) {
    const names = moduleFiles(bundle)
    if (names.length !== 2)
      this.error(`expected the module's two files, but found [${names.join()}]`)
    for (const name of names) {
      const copy = join(dir!, name)
      const original = join(MODULE_DIRECTORY, `e2ee${extname(name)}`)
      if (!readFileSync(copy).equals(readFileSync(original)))
        this.error(
          'the SDK has an old encryption module: run `npm run build` in clients/typescript',
        )
      rmSync(copy)
      symlinkSync(relative(dirname(copy), original), copy)
    }
    appendFileSync(join(dir!, 'third-party-licenses.txt'), MODULE_LICENSES)
  },
}

/** Copies RapiDoc, the viewer that a node serves at /docs, and its licences into the output. */
const copyApiViewer: Plugin = {
  name: 'copy-api-viewer',
  apply: 'build',
  generateBundle() {
    for (const path of ['dist/rapidoc-min.js', 'dist/rapidoc-min.js.LICENSE.txt', 'LICENSE.txt']) {
      const source = readFileSync(new URL(`node_modules/rapidoc/${path}`, import.meta.url))
      this.emitFile({ type: 'asset', fileName: `rapidoc/${path.replace('dist/', '')}`, source })
    }
  },
}

/** Builds the service worker as one classic script, because not every browser runs it as a module. */
const buildServiceWorker: Plugin = {
  name: 'build-service-worker',
  apply: 'build',
  async generateBundle() {
    const rolldownOptions = { input: 'src/app/worker/main.ts', output: { format: 'iife' as const } }
    const built = await build({
      configFile: false,
      logLevel: 'warn',
      build: { target: 'es2022', write: false, rolldownOptions },
    })
    this.emitFile({
      type: 'asset',
      fileName: 'sw.js',
      source: (built as Rolldown.RolldownOutput).output[0].code,
    })
  },
}

export default defineConfig({
  plugins: [
    svelte(),
    listLazyChunks,
    shipEncryptionModule,
    copyApiViewer,
    buildServiceWorker,
    stripCspInDev,
  ],
  build: {
    target: 'es2022',
    assetsInlineLimit: 0,
    modulePreload: false,
    reportCompressedSize: true,
    license: { fileName: 'third-party-licenses.txt' },
    rolldownOptions: { input: { index: 'index.html', console: 'console.html' } },
  },
  server: {
    fs: { allow: ['.', '../typescript'] },
    proxy: {
      '/v1': proxied,
      '/v1.0': proxied,
      '/asset': proxied,
      '/chat': proxied,
      '/messages': proxied,
    },
  },
  test: { include: ['src/**/*.test.ts'] },
})
