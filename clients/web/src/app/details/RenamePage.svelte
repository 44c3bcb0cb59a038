<!-- Renames a group or channel. -->
<script lang="ts">
  import { untrack } from 'svelte'
  import type { Conversation } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import { NAME_LENGTH_MAX } from '../format'
  import { t } from '../i18n'

  const { chat, conversation }: { chat: Chat; conversation: Conversation } = $props()
  let name = $state(untrack(() => conversation.title))
  let saved = $state('')
  let problem = $state('')

  async function rename(event: SubmitEvent) {
    event.preventDefault()
    const wanted = name.trim()
    problem = await chat.notices.attempt(() =>
      chat.client.groups.rename(conversation.peer.name, wanted),
    )
    saved = problem ? '' : wanted
  }
</script>

<form onsubmit={rename}>
  <input
    bind:value={name}
    dir="auto"
    maxlength={NAME_LENGTH_MAX}
    required
    aria-label={t('rename.name')}
  />
  <button class="main" disabled={!name.trim()}>{t('rename.save')}</button>
</form>
{#if problem}<p class="problem" role="alert">{problem}</p>{/if}
<p class="small soft" role="status">{saved && saved === name.trim() ? t('rename.saved') : ''}</p>

<style>
  form {
    display: flex;
    gap: 0.5rem;
  }
  input {
    flex: 1;
    min-width: 0;
  }
</style>
