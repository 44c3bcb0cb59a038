// Builds the single-page app. The service worker is a separate file in public/.
import { readFileSync } from 'node:fs'
import { svelte } from '@sveltejs/vite-plugin-svelte'
import type { Plugin } from 'vite'
import { defineConfig } from 'vitest/config'

const node = process.env.SYNOD_URL ?? 'https://127.0.0.1:7400'
const proxied = { target: node, secure: false, ws: true }

/** The dev server injects styles from a script, which the content security policy forbids. */
const stripCspInDev: Plugin = {
  name: 'strip-csp-in-dev', apply: 'serve',
  transformIndexHtml: (page) => page.replace(/<meta http-equiv="Content-Security-Policy"[^>]*>/, ''),
}

/**
 * Lists lazily loaded chunks in the page, so that the service worker caches them. Browsers ignore
 * the unknown link relation.
 */
const listLazyChunks: Plugin = {
  name: 'list-lazy-chunks', apply: 'build',
  transformIndexHtml: {
    order: 'post',
    handler: (page, { bundle = {} }) => Object.keys(bundle).filter((name) => /^assets\/.*\.js$/.test(name) && !page.includes(name)).sort()
      .map((name) => ({ tag: 'link', attrs: { rel: 'kept', href: `/${name}` }, injectTo: 'head' as const })),
  },
}

/** Copies RapiDoc, the viewer that a node serves at /docs, and its licences into the output. */
const copyApiViewer: Plugin = {
  name: 'copy-api-viewer', apply: 'build',
  generateBundle() {
    for (const path of ['dist/rapidoc-min.js', 'dist/rapidoc-min.js.LICENSE.txt', 'LICENSE.txt']) {
      const source = readFileSync(new URL(`node_modules/rapidoc/${path}`, import.meta.url))
      this.emitFile({ type: 'asset', fileName: `rapidoc/${path.replace('dist/', '')}`, source })
    }
  },
}

export default defineConfig({
  plugins: [svelte(), listLazyChunks, copyApiViewer, stripCspInDev],
  build: { target: 'es2022', assetsInlineLimit: 0, modulePreload: false, reportCompressedSize: true },
  server: { fs: { allow: ['.', '../sdk'] }, proxy: { '/v1': proxied, '/v1.0': proxied, '/asset': proxied, '/chat': proxied, '/messages': proxied } },
  test: { include: ['src/**/*.test.ts'] },
})
