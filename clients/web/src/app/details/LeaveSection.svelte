<!-- Leaves or deletes a group or channel, after asking. -->
<script lang="ts">
  import type { Conversation } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import Confirm from '../../ui/Confirm.svelte'
  import { t } from '../i18n'

  const { chat, conversation }: { chat: Chat; conversation: Conversation } = $props()
  const { kind } = $derived(conversation)
  const title = $derived(chat.titles.of(conversation))
  let asking = $state<'leave' | 'delete'>()

  function run(action: 'leave' | 'delete'): Promise<string> {
    const model = chat
    const groupId = conversation.peer.name
    return model.notices.attempt(
      async () => {
        await (action === 'leave'
          ? model.client.groups.leave(groupId)
          : model.client.groups.delete(groupId))
        model.show(undefined)
      },
      action === 'leave' ? { not_allowed: t('leave.lastOwner') } : {},
    )
  }
</script>

<div class="sheet-actions">
  {#if chat.access.can(conversation, 'leave')}<button
      class="bad"
      onclick={() => {
        asking = 'leave'
      }}
    >
      {t('leave.open.leave', { kind })}
    </button>{/if}
  {#if chat.access.can(conversation, 'destroy')}<button
      class="bad"
      onclick={() => {
        asking = 'delete'
      }}
    >
      {t('leave.open.delete', { kind })}
    </button>{/if}
</div>
{#if asking}
  {@const action = asking}
  <Confirm
    title={t(`leave.ask.${action}`, { title })}
    action={t(`leave.action.${action}`)}
    confirm={() => run(action)}
    close={() => {
      asking = undefined
    }}
  >
    <p>{t(`leave.effect.${action}`, { kind })}</p>
  </Confirm>
{/if}
