// Builds the package @synod/elements: modules that need no bundler and no other package. The same
// files go to `dist/elements`, which every node serves.
import { cpSync, readdirSync, readFileSync, rmSync, symlinkSync } from 'node:fs'
import { dirname, relative } from 'node:path'
import { fileURLToPath } from 'node:url'
import { svelte } from '@sveltejs/vite-plugin-svelte'
import { defineConfig, type Plugin } from 'vite'

const read = (path: string) => readFileSync(new URL(path, import.meta.url), 'utf8')

/**
 * Rewrites the CSS to fix two ways in which a shadow root does not isolate styles.
 *
 * First, `rem` would follow the application's root font size, so it is replaced. Second, our CSS
 * variables would override the application's variables of the same name in the messages that the
 * application draws, so they are renamed.
 */
function isolate(css: string): string {
  const variables = new Set(read('src/ui/page.css').match(/--[\w-]+(?=:)/g))
  return css
    .replace(/--[\w-]+/g, (name) => (variables.has(name) ? `--synod-private${name}` : name))
    .replace(/@media[^{]*|(-?[\d.]+)rem\b/g, (query, size) =>
      size ? `calc(${size}*var(--synod-font-size,16px))` : query,
    )
}

/** Moves the style sheet into the script, and adds the English texts for translators. */
const completePackage: Plugin = {
  name: 'complete-package',
  generateBundle: {
    order: 'post',
    handler(_, bundle) {
      const sheet = bundle['index.css']
      if (sheet?.type !== 'asset') return this.error('the build has no style sheet')
      delete bundle['index.css']
      const styles = JSON.stringify(isolate(String(sheet.source)))
      for (const file of Object.values(bundle))
        if (file.type === 'chunk')
          file.code = file.code.replace('SYNOD_ELEMENT_STYLES', () => styles)
      this.emitFile({ type: 'asset', fileName: 'en.json', source: read('src/app/locales/en.json') })
    },
  },
}

/**
 * Copies the encryption module and its loader from the SDK, unchanged.
 *
 * Left to itself, Vite's library build would inline the module into the script, and every page
 * would download it before its first screen.
 */
const copyEncryptionModule: Plugin = {
  name: 'copy-encryption-module',
  generateBundle() {
    const directory = new URL('../typescript/dist/e2ee/', import.meta.url)
    for (const name of readdirSync(directory)) {
      if (name === 'node.js' || name === 'none.js') continue
      const source = readFileSync(new URL(name, directory))
      this.emitFile({ type: 'asset', fileName: `e2ee/${name}`, source })
    }
  },
}

/**
 * Copies the package to `dist/elements`, which the nodes serve.
 *
 * That directory is committed. The encryption module is linked instead of copied, so that the
 * repository has it only once.
 */
const copyForNodes: Plugin = {
  name: 'copy-for-nodes',
  writeBundle({ dir }) {
    const pathOf = (path: string) => fileURLToPath(new URL(path, import.meta.url))
    rmSync(pathOf('dist/elements'), { recursive: true, force: true })
    cpSync(dir!, pathOf('dist/elements'), { recursive: true })
    for (const name of ['e2ee.js', 'e2ee.wasm', 'THIRD-PARTY-LICENSES.md']) {
      const copy = pathOf(`dist/elements/e2ee/${name}`)
      rmSync(copy)
      symlinkSync(relative(dirname(copy), pathOf(`../wasm/dist/${name}`)), copy)
    }
  },
}

export default defineConfig({
  plugins: [svelte(), completePackage, copyEncryptionModule, copyForNodes],
  publicDir: false,
  // Use relative URLs, so that the script finds the list of emoji wherever the package is served
  // from.
  base: './',
  build: {
    target: 'es2022',
    // Target browser versions that support `light-dark()`. The substitute that would be generated
    // for older browsers cannot follow the application's `color-scheme`.
    cssTarget: ['chrome123', 'firefox120', 'safari17.5'],
    outDir: 'elements/dist',
    lib: { entry: 'src/app/elements/main.ts', formats: ['es'], fileName: 'index' },
    license: { fileName: 'THIRD-PARTY-LICENSES.md' },
    rolldownOptions: {
      external: ['#e2ee'],
      output: { minify: true, paths: { '#e2ee': './e2ee/browser.js' } },
    },
  },
})
