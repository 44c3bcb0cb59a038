// Builds the chat page, its service worker and the console.
import { readFileSync } from 'node:fs'
import { svelte } from '@sveltejs/vite-plugin-svelte'
import { build, type Plugin, type Rolldown } from 'vite'
import { defineConfig } from 'vitest/config'

const node = process.env.SYNOD_URL ?? 'https://127.0.0.1:7400'
const proxied = { target: node, secure: false, ws: true }

/** The dev server injects styles from a script, which the content security policy forbids. */
const stripCspInDev: Plugin = {
  name: 'strip-csp-in-dev',
  apply: 'serve',
  transformIndexHtml: (page) =>
    page.replace(/<meta http-equiv="Content-Security-Policy"[^>]*>/, ''),
}

/**
 * Lists the chunks that the chat page imports, so that the service worker caches them, and none that
 * only the console does. Browsers ignore the unknown link relation.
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
        .map((name) => ({
          tag: 'link',
          attrs: { rel: 'kept', href: `/${name}` },
          injectTo: 'head' as const,
        }))
    },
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
  plugins: [svelte(), listLazyChunks, copyApiViewer, buildServiceWorker, stripCspInDev],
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
