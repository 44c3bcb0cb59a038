<!-- What the keyboard can do, and with which keys. -->
<script lang="ts">
  import type { Chat } from '../chat.svelte'
  import { t } from '../i18n'
  import { describeKeys, hasShortcut } from './shortcuts'

  const { chat }: { chat: Chat } = $props()
  const rows = $derived([
    ...(['switch', 'search', 'help'] as const)
      .filter((shortcut) => hasShortcut(chat, shortcut))
      .map((shortcut) => [t(`shortcuts.${shortcut}`), describeKeys(shortcut)]),
    [t('shortcuts.move'), '↑ ↓'],
    [t('shortcuts.edit'), '↑'],
    [t('shortcuts.newLine'), `${t('keys.shift')}+${t('keys.enter')}`],
    [t('shortcuts.emoji'), ':tada'],
    [t('shortcuts.newest'), t('keys.end')],
    [t('shortcuts.close'), t('keys.escape')],
  ])
</script>

<dl>
  {#each rows as [action, keys] (action)}
    <div>
      <dt>{action}</dt>
      <dd><kbd class="key" dir="ltr">{keys}</kbd></dd>
    </div>
  {/each}
</dl>

<style>
  dl,
  dd {
    margin: 0;
  }
  div {
    display: flex;
    justify-content: space-between;
    gap: 1.5rem;
    padding-block: 0.5rem;
  }
  div + div {
    border-top: 1px solid var(--line);
  }
</style>
