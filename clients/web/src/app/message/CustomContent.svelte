<!-- What the application draws for a message with `custom` data, or else the children. -->
<script lang="ts">
  import { getAbortSignal, untrack, type Snippet } from 'svelte'
  import type { Message, PendingMessage } from '@synod/sdk'
  import Slot from '../common/Slot.svelte'
  import type { Host } from '../host'

  interface Props {
    host: Host
    message: Message | PendingMessage | undefined
    children: Snippet
  }
  const { host, message, children }: Props = $props()
  /**
   * The content as a string, so that it is only drawn again if the text or the custom data changes.
   * Drawing it again for a reaction or a receipt would lose its state.
   */
  const content = $derived(message?.custom && JSON.stringify([message.text, message.custom]))
  // eslint-disable-next-line svelte/prefer-writable-derived -- Drawing changes the application's page.
  let slotName = $state<string>()

  $effect.pre(() => {
    slotName =
      content &&
      host.renderCustom?.(
        untrack(() => message!),
        getAbortSignal(),
      )
  })
</script>

{#if slotName}<Slot name={slotName} />{:else}{@render children()}{/if}
