<!-- Shows a polled value, with its age and the reason once it is out of date. -->
<script lang="ts" generics="Value">
  import type { Snippet } from 'svelte'
  import type { Poll } from '../poll.svelte'
  import { formatDuration, t } from '../text'

  /** A value counts as out of date once its next read is overdue by this long. */
  const LATE_MS = 4_000

  type Source = Pick<Poll<Value>, 'value' | 'error' | 'readAt' | 'intervalMs'>
  const { poll, children }: { poll: Source; children: Snippet<[Value]> } = $props()
  let now = $state(Date.now())
  const ageMs = $derived(Math.max(0, now - poll.readAt))

  $effect(() => {
    const timer = setInterval(() => (now = Date.now()), 1_000)
    return () => clearInterval(timer)
  })
</script>

{#if poll.value === undefined}
  {#if poll.error}
    <p class="stale foreign" role="alert">{t('poll.failed', { reason: poll.error })}</p>
  {:else}
    <p class="soft">{t('poll.loading')}</p>
  {/if}
{:else}
  {#if poll.error || ageMs > poll.intervalMs + LATE_MS}
    <p class="stale foreign">
      <strong>{t('poll.stale', { age: formatDuration(Math.round(ageMs / 1000)) })}</strong>
      <span role="alert">{poll.error}</span>
    </p>
  {/if}
  {@render children(poll.value)}
{/if}

<style>
  .stale {
    padding: 0.6rem 1rem;
    border: 1px solid var(--warning);
    border-radius: 0.6rem;
    background: color-mix(in srgb, var(--warning) 10%, var(--panel));
  }
</style>
