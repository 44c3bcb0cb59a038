// Draws the diagrams of the documentation website, in colours that suit the page's theme.
const isDark = ['ayu', 'navy', 'coal'].some((it) => document.documentElement.classList.contains(it))
mermaid.initialize({ startOnLoad: true, theme: isDark ? 'dark' : 'default' })
