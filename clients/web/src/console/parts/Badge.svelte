<!-- A state as a coloured label. The text carries the meaning. -->
<script lang="ts">
  import type { Snippet } from 'svelte'

  const {
    tone,
    children,
  }: { tone: 'good' | 'degraded' | 'down' | 'notice' | 'unknown'; children: Snippet } = $props()
</script>

<span class={tone}>{@render children()}</span>

<style>
  span {
    display: inline-flex;
    align-items: center;
    gap: 0.4rem;
    padding: 0.1rem 0.6rem;
    border-radius: 1rem;
    color: var(--soft);
    background: color-mix(in srgb, currentColor 10%, var(--panel));
    font-size: 0.82rem;
    font-weight: 600;
    white-space: nowrap;
  }
  span::before {
    content: '';
    width: 0.5rem;
    height: 0.5rem;
    border-radius: 50%;
    background: currentColor;
  }
  .good {
    color: var(--good);
  }
  .degraded {
    color: var(--warning);
  }
  .down {
    color: var(--bad);
  }
</style>
