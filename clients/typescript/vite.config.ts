// Builds the package. The patched MLS library is bundled, so that applications need no plugin.
import { readFileSync } from 'node:fs'
import { defineConfig } from 'vitest/config'
import { patchTsMls } from './patch-ts-mls.ts'

const { dependencies, peerDependencies } = JSON.parse(
  readFileSync(new URL('package.json', import.meta.url), 'utf8'),
)
const external = ['#network', ...Object.keys({ ...dependencies, ...peerDependencies })]

export default defineConfig({
  plugins: [patchTsMls],
  // The source maps of ts-mls name files that it does not ship, which is a warning for each.
  logLevel: process.env.VITEST ? 'error' : 'info',
  build: {
    target: 'es2022',
    minify: false,
    license: { fileName: 'THIRD-PARTY-LICENSES.md' },
    lib: {
      formats: ['es'],
      entry: ['index', 'react', 'push', 'server', 'network-node', 'network-browser'].map(
        (name) => `src/${name}.ts`,
      ),
    },
    rolldownOptions: {
      external: (id) => external.some((name) => id === name || id.startsWith(`${name}/`)),
    },
  },
  test: {
    include: ['src/**/*.test.ts'],
    testTimeout: 60_000,
    server: { deps: { inline: [/ts-mls/] } },
    alias: { '#network': '/src/network-browser.ts' },
  },
})
