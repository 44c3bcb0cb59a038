<!-- Dialog that lists the keyboard shortcuts. -->
<script lang="ts">
  import Sheet from '../../ui/Sheet.svelte'
  import type { Chat } from '../chat.svelte'
  import { t } from '../i18n'
  import ShortcutList from './ShortcutList.svelte'

  const { chat, close }: { chat: Chat; close: () => void } = $props()
</script>

<Sheet title={t('shortcuts.title')} {close}><ShortcutList {chat} /></Sheet>
