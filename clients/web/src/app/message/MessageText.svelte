<!--
  The text of a message, with formatting, links and mentions. User content becomes only text nodes and
  the targets of http(s) and mailto links. Its parent sets the direction, with `dir="auto"`.
-->
<script lang="ts">
  import { shorten } from '../../ui/long-text'
  import { getPeople } from '../people/people.svelte'
  import CodeBlock from './CodeBlock.svelte'
  import type { Inline } from './inline-markup'
  import { hiddenHost } from './links'
  import { EVERYONE, excerpt, parseMarkup, type Block } from './markup'
  import { completeMarkup } from './unfinished'
  import { t } from '../i18n'

  interface Props {
    text: string
    mentions?: string[] | undefined
    mentionAll?: boolean | undefined
    me?: string
    /** The reader is watching the message being streamed, or has watched it. */
    isStreamed?: boolean
    /** More text will follow. */
    isUnfinished?: boolean
  }
  const {
    text,
    mentions,
    mentionAll,
    me,
    isStreamed = false,
    isUnfinished = false,
  }: Props = $props()
  /**
   * The longest name that a mention shows. A limit is needed because a mention that takes only two
   * characters in the text can expand to a whole name.
   */
  const MENTION_LENGTH_MAX = 40
  const people = getPeople()
  let isExpanded = $state(false)
  // The inputs of `parseMarkup` are derived strings, which signal a change only if their value
  // differs. So a new copy of the same message is not parsed and rendered again.
  const whole = $derived(isUnfinished ? completeMarkup(text) : text)
  const source = $derived(isExpanded ? whole : excerpt(whole, { isStreamed }))
  const mentioned = $derived((mentionAll ? [...(mentions ?? []), EVERYONE] : mentions)?.join(' '))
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
    {:else if node.kind === 'mention' && mentionAll && node.user === EVERYONE}
      <bdi class="mention me">@{EVERYONE}</bdi>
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
      <CodeBlock text={node.text} language={node.language} />
    {:else if node.kind === 'heading'}
      <!-- The log's days are its headings of level 2. -->
      <h3 class="level-{node.level}">{@render inlines(node.children)}</h3>
    {:else if node.kind === 'rule'}
      <hr />
    {:else if node.kind === 'table'}
      <!-- svelte-ignore a11y_no_noninteractive_tabindex (what scrolls must be reached by keyboard) -->
      <div class="table" tabindex="0">
        <table>
          <tbody>
            {#each node.rows as row, index (index)}
              <tr>
                {#each row as cell, column (column)}
                  <svelte:element
                    this={index === 0 ? 'th' : 'td'}
                    class="cell {node.alignments[column]}"
                  >
                    {@render inlines(cell)}
                  </svelte:element>
                {/each}
              </tr>
            {/each}
          </tbody>
        </table>
      </div>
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

<div class="text" part="text">{@render blocks(tree)}</div>
{#if source !== whole}<button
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
  p {
    white-space: pre-wrap;
  }
  /* Gives a blank line before a block its height. */
  p:not(:last-child)::after {
    content: '\200b' / '';
  }
  code {
    padding: 0.1em 0.3em;
    border-radius: 0.3rem;
    background: light-dark(rgb(0 0 0 / 7%), rgb(0 0 0 / 30%));
    font: 0.88em/1.45 var(--monospace);
  }
  h3 {
    margin-block: 0.7rem 0.25rem;
    font-size: 1em;
    line-height: 1.3;
  }
  h3:first-child {
    margin-top: 0.15rem;
  }
  .level-1 {
    font-size: 1.3em;
  }
  .level-2 {
    font-size: 1.15em;
  }
  hr {
    margin-block: 0.7rem;
    border: 0;
    border-top: 1px solid color-mix(in srgb, currentColor 20%, transparent);
  }
  .table {
    margin-block: 0.6rem;
    overflow-x: auto;
  }
  table {
    border-collapse: collapse;
    font-size: 0.93em;
    overflow-wrap: normal;
  }
  .cell {
    padding: 0.25rem 0.6rem;
    border: 1px solid color-mix(in srgb, currentColor 20%, transparent);
    text-align: start;
    vertical-align: top;
  }
  tr:first-child {
    background: color-mix(in srgb, currentColor 6%, transparent);
  }
  .center {
    text-align: center;
  }
  .end {
    text-align: end;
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
