<!-- A number of unread messages. -->
<script lang="ts">
  import { formatUnread } from '../format'
  import { t } from '../i18n'
  import type { UnreadCount } from './inbox'

  const { unread, muted = false }: { unread: UnreadCount; muted?: boolean | undefined } = $props()
</script>

{#if unread.count > 0}
  <span class="count" class:muted>
    <span aria-hidden="true">{formatUnread(unread)}</span><span class="sr-only">
      {t('sidebar.unread', { ...unread })}
    </span>
  </span>
{/if}

<style>
  .count {
    position: relative;
    justify-self: end;
    min-width: 1.4rem;
    padding: 0 0.4rem;
    border-radius: 1rem;
    background: var(--accent);
    color: var(--on-accent);
    font-size: 0.78rem;
    font-weight: 700;
    text-align: center;
  }
  .muted {
    background: var(--soft);
    color: var(--panel);
  }
</style>
