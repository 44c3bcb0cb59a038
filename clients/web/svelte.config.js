// Styles are scoped classes in one sheet. No style is set inline, so the page's Content Security
// Policy can forbid inline styles.
import { vitePreprocess } from '@sveltejs/vite-plugin-svelte'

export default {
  preprocess: vitePreprocess({ style: false }),
  // Elements are created one by one and never from HTML, so a page needs no Trusted Types policy for them.
  compilerOptions: { fragments: 'tree' },
}
