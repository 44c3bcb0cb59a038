// Styles are scoped classes in one sheet; nothing is set inline, so the page's policy can forbid it.
import { vitePreprocess } from '@sveltejs/vite-plugin-svelte'

export default { preprocess: vitePreprocess({ style: false }) }
