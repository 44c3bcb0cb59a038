<!-- A dialog that asks for users, and then adds them to a group or bans them. -->
<script lang="ts">
  import type { Chat } from '../chat.svelte'
  import Confirm from '../../ui/Confirm.svelte'
  import PeoplePicker from '../common/PeoplePicker.svelte'
  import { t } from '../i18n'

  interface Props {
    chat: Chat
    title: string
    action: string
    explanation?: string
    harmless?: boolean
    exclude: string[]
    run: (users: string[]) => Promise<void>
    close: () => void
  }
  const {
    chat,
    title,
    action,
    explanation = '',
    harmless = false,
    exclude,
    run,
    close,
  }: Props = $props()
  let selected = $state<string[]>([])
</script>

<Confirm
  {title}
  {action}
  {harmless}
  {close}
  disabled={selected.length === 0}
  confirm={() =>
    chat.notices.attempt(() => run([...selected]), {
      blocked: t('members.blockedYou'),
      banned: t('members.banned'),
    })}
>
  {#if explanation}<p>{explanation}</p>{/if}
  <PeoplePicker {chat} bind:selected {exclude} label={t('members.people')} />
</Confirm>
