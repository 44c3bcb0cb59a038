<!-- Pins, archives or mutes a conversation, on all of the user's devices. -->
<script lang="ts">
  import type { Conversation } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import Section from '../../ui/Section.svelte'
  import { t } from '../i18n'

  /** The client's calls that set and clear each flag. */
  const CALLS = {
    pinned: ['pin', 'unpin'],
    archived: ['archive', 'unarchive'],
    muted: ['mute', 'unmute'],
  } as const
  type Flag = keyof typeof CALLS

  const { chat, conversation }: { chat: Chat; conversation: Conversation } = $props()
  /** What the user chose, until the cluster refuses it or the stored value agrees. */
  const chosen = $state<Partial<Record<Flag, boolean>>>({})
  const flags = Object.keys(CALLS) as Flag[]
  let problem = $state('')

  $effect(() => {
    for (const flag of flags)
      if (chosen[flag] === (conversation[flag] ?? false)) delete chosen[flag]
  })

  async function change(flag: Flag, value: boolean) {
    chosen[flag] = value
    problem = await chat.attempt(() => chat.client[CALLS[flag][value ? 0 : 1]](conversation.peer))
    if (problem) delete chosen[flag]
  }
</script>

<Section title={t('inbox.title')}>
  <div>
    {#each flags as flag (flag)}
      <label class="choice">
        <input
          type="checkbox"
          bind:checked={
            () => chosen[flag] ?? conversation[flag] ?? false, (value) => change(flag, value)
          }
        />
        {t(`inbox.${flag}`)}
      </label>
    {/each}
  </div>
  {#if problem}<p class="problem" role="alert">{problem}</p>{/if}
</Section>
