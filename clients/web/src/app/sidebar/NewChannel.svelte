<!-- Dialog that creates a channel. -->
<script lang="ts">
  import type { Chat } from '../chat.svelte'
  import Confirm from '../../ui/Confirm.svelte'
  import PeoplePicker from '../common/PeoplePicker.svelte'
  import { NAME_LENGTH_MAX } from '../format'
  import { t } from '../i18n'

  const { chat, close }: { chat: Chat; close: () => void } = $props()
  let name = $state('')
  let selected = $state<string[]>([])

  function create(): Promise<string> {
    const members = [...selected]
    return chat.attempt(
      async () => chat.show(await chat.client.createChannel(name.trim(), members)),
      { blocked: t('members.blockedYou') },
    )
  }
</script>

<Confirm
  title={t('newChannel.title')}
  action={t('newChannel.create')}
  harmless
  disabled={!name.trim()}
  confirm={create}
  {close}
>
  <p class="small soft">{t('newChannel.about')}</p>
  <label class="field">
    {t('newChannel.name')}<input
      bind:value={name}
      dir="auto"
      maxlength={NAME_LENGTH_MAX}
      required
    />
  </label>
  <PeoplePicker {chat} bind:selected exclude={[chat.me]} label={t('newChannel.members')} />
</Confirm>
