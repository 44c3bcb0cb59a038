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
  let membersPost = $state(false)

  function create(): Promise<string> {
    const members = [...selected]
    const posting = membersPost ? 'members' : 'admins'
    return chat.notices.attempt(
      async () => {
        chat.show(await chat.client.groups.createChannel(name.trim(), members, { posting }))
        // Remove the dialog now. If `Confirm` dismissed it, the focus would return to the button
        // that opened it, and the channel's composer would leave the focus there.
        close()
      },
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
  <div>
    <label class="choice">
      <input type="checkbox" bind:checked={membersPost} />
      {t('newChannel.membersPost')}
    </label>
    <p class="small soft">{t('newChannel.postingAbout')}</p>
  </div>
  <PeoplePicker {chat} bind:selected exclude={[chat.me]} label={t('newChannel.members')} />
</Confirm>
