<!-- The dialog in which a group's owner or admin removes another user's reaction. -->
<script lang="ts">
  import type { Message } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import Confirm from '../../ui/Confirm.svelte'
  import QuotedMessage from './QuotedMessage.svelte'
  import { t } from '../i18n'

  const { chat, message, close }: { chat: Chat; message: Message; close: () => void } = $props()
  let chosen = $state('')
</script>

<Confirm
  title={t('reactions.open')}
  action={t('reactions.remove')}
  disabled={!chosen}
  {close}
  confirm={() => chat.notices.attempt(() => chat.client.messages.removeReaction(message, chosen))}
>
  <QuotedMessage {chat} {message} />
  <div role="radiogroup" aria-label={t('reactions.label')}>
    {#each message.reactions.filter(({ user }) => user !== chat.me) as { user, text } (user)}
      <label class="choice">
        <input type="radio" name="reaction" value={user} bind:group={chosen} /><bdi>{text}</bdi>
        <span class="soft small">{t('reactions.by', { name: chat.labelOf(user) })}</span>
      </label>
    {/each}
  </div>
  <p>{t('reactions.effect')}</p>
</Confirm>

<style>
  bdi {
    flex: none;
    max-width: 55%;
    overflow: clip;
  }
</style>
