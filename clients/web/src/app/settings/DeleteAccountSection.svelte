<!-- Deletes the account, after asking for the password and what becomes of the messages. -->
<script lang="ts">
  import type { Chat } from '../chat.svelte'
  import Confirm from '../../ui/Confirm.svelte'
  import { t } from '../i18n'

  const { chat }: { chat: Chat } = $props()
  const CHOICES = ['keep', 'erase'] as const
  let asking = $state(false)
  let messages = $state<'keep' | 'erase'>('keep')
  let password = $state('')

  function remove(): Promise<string> {
    const model = chat // This component is gone by the time that the call returns.
    return model.notices.attempt(
      async () => {
        await model.client.account.delete({ password, messages })
        model.accountDeleted = true
        model.show(undefined, { replace: true })
      },
      { wrong_credentials: t('password.wrong') },
    )
  }
</script>

<div class="sheet-actions">
  <button
    class="bad"
    onclick={() => {
      asking = true
    }}
  >
    {t('deleteAccount.open')}
  </button>
</div>
{#if asking}
  <Confirm
    title={t('deleteAccount.ask')}
    action={t('deleteAccount.action')}
    confirm={remove}
    disabled={!password}
    close={() => {
      asking = false
      password = ''
    }}
  >
    <p>{t('deleteAccount.effect', { user: chat.me })}</p>
    <div role="radiogroup" aria-label={t('deleteAccount.messages')}>
      {#each CHOICES as value (value)}
        <label class="choice">
          <input type="radio" name="messages" {value} bind:group={messages} />
          {t(`deleteAccount.choice.${value}`)}
        </label>
      {/each}
    </div>
    <label class="field">
      {t('deleteAccount.password')}<input
        type="password"
        bind:value={password}
        autocomplete="current-password"
        required
      />
    </label>
  </Confirm>
{/if}

<style>
  .sheet-actions {
    margin-top: 0.2rem;
  }
</style>
