<!-- A block of code, with colours if it names its language, and a button that copies it. -->
<script lang="ts" module>
  let highlighter = $state.raw<typeof import('./highlighter')>()
</script>

<script lang="ts">
  import Icon from '../../ui/Icon.svelte'
  import { splitBlocks } from '../../ui/long-text'
  import { t } from '../i18n'

  const { text, language }: { text: string; language: string | undefined } = $props()
  const COPIED_MS = 2_000
  let isCopied = $state(false)
  // Copy the props into derived strings, which only signal a change if their value differs.
  // Otherwise a growing streamed answer would highlight its finished blocks again on every update.
  const code = $derived(text)
  const name = $derived(language)
  const parts = $derived.by(() => {
    const plain = splitBlocks(code)
    const tokens = name && highlighter?.highlight(code, name)
    return tokens
      ? highlighter!.splitTokens(tokens, plain)
      : plain.map((text) => [{ text, scope: undefined }])
  })

  $effect(() => {
    if (!name || highlighter) return
    import('./highlighter').then(
      (loaded) => (highlighter = loaded),
      () => {}, // While offline, the code has no colours.
    )
  })
  $effect(() => {
    if (!isCopied) return
    const timer = setTimeout(() => (isCopied = false), COPIED_MS)
    return () => clearTimeout(timer)
  })

  let pre: HTMLElement
  async function copy() {
    try {
      await navigator.clipboard.writeText(code)
      isCopied = true
    } catch {
      // The page is not allowed to use the clipboard, so select the code for the user to copy with
      // the keyboard.
      getSelection()?.selectAllChildren(pre)
    }
  }
</script>

<div class="code-block" part="code" dir="ltr">
  <!-- prettier-ignore -->
  <pre bind:this={pre}>{#each parts as tokens, index (index)}<code>{#each tokens as { text, scope }, at (at)}{#if scope}<span data-scope={scope}>{text}</span>{:else}{text}{/if}{/each}</code>{/each}</pre>
  <button
    class="icon"
    onclick={copy}
    aria-label={isCopied ? t('text.copied') : t('text.copy')}
    title={t('text.copy')}
  >
    <Icon name={isCopied ? 'sent' : 'copy'} size={16} />
  </button>
</div>

<style>
  /* Its own colours, so that the code can be read on a bubble of any colour. */
  .code-block {
    display: flex;
    align-items: start;
    margin: 0.4rem 0;
    border: 1px solid light-dark(transparent, #343b39);
    border-radius: 0.5rem;
    background: light-dark(#f1f0ec, #121514);
    color: light-dark(#1c2321, #e9ece9);
  }
  pre {
    flex: 1;
    min-width: 0;
    margin: 0;
    padding: 0.45rem 0 0.45rem 0.65rem;
    font: inherit;
    white-space: pre-wrap;
    tab-size: 4;
  }
  code {
    display: block;
    font: 0.88em/1.45 var(--monospace);
  }
  button.icon {
    width: 2rem;
    height: 2rem;
    border-radius: 0.5rem;
    opacity: 0.75;
  }
  button.icon:hover {
    background: rgb(128 128 128 / 20%);
  }
  :is([data-scope='keyword'], [data-scope='name'], [data-scope='selector-tag']),
  [data-scope='deletion'] {
    color: light-dark(#a1266b, #ff9ccf);
  }
  :is([data-scope='string'], [data-scope='regexp'], [data-scope='addition']) {
    color: light-dark(#17663c, #93dfae);
  }
  :is([data-scope='number'], [data-scope='literal'], [data-scope='symbol'], [data-scope='meta']) {
    color: light-dark(#8f4700, #ffc286);
  }
  :is([data-scope='title'], [data-scope='attr'], [data-scope='attribute'], [data-scope='section']) {
    color: light-dark(#1f52b0, #9cc2ff);
  }
  :is([data-scope='type'], [data-scope='built_in'], [data-scope='variable']) {
    color: light-dark(#6338b8, #cdb4ff);
  }
  [data-scope='comment'] {
    color: light-dark(#59625f, #a5afab);
    font-style: italic;
  }
</style>
