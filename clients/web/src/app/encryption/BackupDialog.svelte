<!-- The key backup in a dialog of its own, for the prompts that lead to it. -->
<script lang="ts">
  import BackupSection from './BackupSection.svelte'
  import type { Chat } from '../chat.svelte'
  import Sheet from '../../ui/Sheet.svelte'
  import { t } from '../i18n'

  const { chat }: { chat: Chat } = $props()
</script>

{#if chat.backup.isDialogOpen}
  <Sheet
    title={t('backup.title')}
    close={() => {
      chat.backup.isDialogOpen = false
    }}
  >
    <BackupSection {chat} />
  </Sheet>
{/if}
