<!-- A number of unread messages, or without any the dot of a conversation that is marked as unread. -->
<script lang="ts">
  import { formatUnread } from '../format'
  import { t } from '../i18n'
  import type { UnreadCount } from './inbox'

  const {
    unread,
    muted = false,
    isMarked = false,
  }: { unread: UnreadCount; muted?: boolean | undefined; isMarked?: boolean | undefined } = $props()
</script>

{#if unread.count > 0}
  <span class="count" class:muted>
    <span aria-hidden="true">{formatUnread(unread)}</span><span class="sr-only">
      {t('sidebar.unread', { ...unread })}
    </span>
  </span>
{:else if isMarked}
  <span class="count dot"><span class="sr-only">{t('sidebar.markedUnread')}</span></span>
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
  .dot {
    min-width: 0.8rem;
    height: 0.8rem;
    margin-inline: 0.3rem;
  }
  .muted {
    background: var(--soft);
    color: var(--panel);
  }
</style>
