<!-- Dialog with the settings of the account and of this browser. Each subject is a section. -->
<script lang="ts">
  import type { Chat } from '../chat.svelte'
  import DevicesSection from './DevicesSection.svelte'
  import PrivacySection from './PrivacySection.svelte'
  import Sheet from '../../ui/Sheet.svelte'
  import SignOutSection from './SignOutSection.svelte'
  import { t } from '../i18n'

  const { chat, close }: { chat: Chat; close: () => void } = $props()
</script>

<Sheet title={t('settings.title')} {close}>
  <DevicesSection {chat} />

  <PrivacySection {chat} />

  <SignOutSection {chat} />
</Sheet>
