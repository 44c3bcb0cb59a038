<!--
  The text of a message, with formatting, links and mentions. User content becomes only text nodes and
  the targets of http(s) links.
-->
<script lang="ts">
  import { shorten, splitBlocks } from '../../ui/long-text'
  import { getPeople } from '../people/people.svelte'
  import type { Inline } from './inline-markup'
  import { hiddenHost } from './links'
  import { excerpt, parseMarkup, type Block } from './markup'
  import { t } from '../i18n'

  const { text, mentions, me }: { text: string; mentions?: string[] | undefined; me?: string } =
    $props()
  /** Two characters of text can stand for a whole name. */
  const MENTION_LENGTH_MAX = 40
  const people = getPeople()
  let isExpanded = $state(false)
  // Deriving strings first keeps a new copy of the same message from being parsed and rendered again.
  const source = $derived(isExpanded ? text : excerpt(text))
  const mentioned = $derived(mentions?.join(' '))
  const tree = $derived(parseMarkup(source, mentioned?.split(' ')))
</script>

{#snippet link(label: string, href: string)}
  {@const host = hiddenHost(label, href)}
  <a {href} title={href} target="_blank" rel="noopener noreferrer">
    <bdi>{label}</bdi>{#if host}<bdi class="host" dir="ltr">{t('text.host', { host })}</bdi>{/if}
  </a>
{/snippet}

{#snippet inlines(nodes: Inline[])}
  {#each nodes as node, at (at)}
    {#if node.kind === 'link'}
      {#if URL.canParse(node.href)}{@render link(
          node.text,
          node.href,
        )}{:else if node.text === node.href}{node.text}{:else}[{node.text}]({node.href}){/if}
    {:else if node.kind === 'mention'}
      <bdi class="mention" class:me={node.user === me} title="@{node.user}">
        @{shorten(people.nameOf(node.user), MENTION_LENGTH_MAX)}
      </bdi>
    {:else if 'children' in node}
      <svelte:element this={node.kind}>{@render inlines(node.children)}</svelte:element>
    {:else if node.kind === 'code'}
      <code dir="auto">{node.text}</code>
    {:else}{node.text}{/if}
  {/each}
{/snippet}

{#snippet blocks(nodes: Block[])}
  {#each nodes as node, at (at)}
    {#if node.kind === 'paragraph'}
      <p>{@render inlines(node.children)}</p>
    {:else if node.kind === 'pre'}
      <pre dir="ltr">{#each splitBlocks(node.text) as part, index (index)}<code>{part}</code
          >{/each}</pre>
    {:else if node.kind === 'quote'}
      <blockquote>{@render blocks(node.children)}</blockquote>
    {:else}
      <svelte:element this={node.items[0]?.number ? 'ol' : 'ul'} class="list">
        {#each node.items as item, index (index)}<li value={item.number}>
            {@render blocks(item.children)}
          </li>{/each}
      </svelte:element>
    {/if}
  {/each}
{/snippet}

<div class="text" dir="auto">{@render blocks(tree)}</div>
{#if source !== text}<button
    class="show-more"
    onclick={() => {
      isExpanded = true
    }}
  >
    {t('text.more')}
  </button>{/if}

<style>
  /* Stacked combining marks must not paint over other messages. */
  .text {
    overflow: clip;
    overflow-clip-margin: 0.25rem;
  }
  p,
  pre {
    white-space: pre-wrap;
  }
  /* Gives a blank line before a block its height. */
  p:not(:last-child)::after {
    content: '\200b' / '';
  }
  code {
    font:
      0.88em/1.45 ui-monospace,
      'Cascadia Mono',
      Menlo,
      Consolas,
      monospace;
  }
  p code,
  pre {
    background: light-dark(rgb(0 0 0 / 7%), rgb(0 0 0 / 30%));
  }
  p code {
    padding: 0.1em 0.3em;
    border-radius: 0.3rem;
  }
  pre {
    margin: 0.25rem 0;
    padding: 0.45rem 0.65rem;
    border-radius: 0.5rem;
    font: inherit;
    line-height: 1.25;
    tab-size: 4;
  }
  pre code {
    display: block;
  }
  blockquote {
    margin: 0.25rem 0;
    padding-inline-start: 0.65rem;
    border-inline-start: 3px solid var(--soft);
  }
  .list {
    padding-inline-start: 1.3em;
    list-style: revert;
  }
  ol.list {
    padding-inline-start: 1.8em;
  }
  .host {
    margin-inline: 0.3em;
    font-size: 0.85em;
  }
  /* As a block of its own, a name does not add to the length of its paragraph. */
  .mention {
    display: inline-block;
    color: var(--accent);
    font-weight: 600;
  }
  .me {
    padding: 0 0.3em;
    border-radius: 0.35rem;
    background: var(--accent);
    color: var(--on-accent);
  }
</style>
