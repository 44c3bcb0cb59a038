<!-- Dialog that starts a direct conversation or creates a group. -->
<script lang="ts">
  import type { Chat } from '../chat.svelte'
  import { NAME_LENGTH_MAX } from '../format'
  import NewChannel from './NewChannel.svelte'
  import PeoplePicker from '../common/PeoplePicker.svelte'
  import Sheet from '../../ui/Sheet.svelte'
  import { t } from '../i18n'

  const { chat, close }: { chat: Chat; close: () => void } = $props()
  let people = $state<string[]>([])
  let title = $state('')
  let problem = $state('')
  let sheet = $state<Sheet>()
  /**
   * The state of the "new channel" dialog, which opens only after the "new conversation" dialog has
   * closed. That way both dialogs return the focus to the same button when they close.
   */
  let channel = $state<'wanted' | 'open'>()
  const mayCreateGroup = $derived(chat.access.policies.createGroup !== 'backend')
  const isGroup = $derived(
    mayCreateGroup &&
      (people.length > 1 || title.trim() !== '' || chat.access.policies.startDirect === 'backend'),
  )

  async function submit(event: SubmitEvent) {
    event.preventDefault()
    problem = await chat.notices.attempt(async () => {
      if (isGroup) {
        chat.show(
          await chat.client.groups.create(
            title.trim() ||
              people
                .map((user) => chat.nameOf(user))
                .join(', ')
                .slice(0, NAME_LENGTH_MAX),
            people.filter((name) => name !== chat.me),
          ),
        )
      } else {
        chat.show({ kind: 'direct', name: people[0]! })
      }
    })
    if (!problem) close()
  }
</script>

<Sheet
  bind:this={sheet}
  title={t('newConversation.title')}
  close={() => {
    if (channel) channel = 'open'
    else close()
  }}
>
  <form onsubmit={submit}>
    <PeoplePicker
      autofocus
      {chat}
      bind:selected={
        () => people, (chosen) => (people = mayCreateGroup ? chosen : chosen.slice(-1))
      }
      label={t('newConversation.participants')}
    />
    {#if mayCreateGroup}
      <label>
        {t('newConversation.groupName')}
        <input bind:value={title} maxlength={NAME_LENGTH_MAX} />
      </label>
    {/if}
    {#if problem}<p class="problem" role="alert">{problem}</p>{/if}
    <button class="main" disabled={people.length === 0}>
      {isGroup ? t('newConversation.createGroup') : t('newConversation.start')}
    </button>
    {#if mayCreateGroup}
      <button
        type="button"
        onclick={() => {
          channel = 'wanted'
          sheet?.dismiss()
        }}
      >
        {t('newChannel.title')}
      </button>
    {/if}
  </form>
</Sheet>
{#if channel === 'open'}<NewChannel {chat} {close} />{/if}

<style>
  form,
  label {
    display: grid;
    gap: 0.3rem;
  }
  form {
    gap: 1rem;
  }
</style>
