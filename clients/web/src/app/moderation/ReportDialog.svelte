<!-- Reports a message to the moderators, and says what they will see. -->
<script lang="ts">
  import type { Message } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import Confirm from '../../ui/Confirm.svelte'
  import QuotedMessage from './QuotedMessage.svelte'
  import Sheet from '../../ui/Sheet.svelte'
  import { t } from '../i18n'

  const { chat, message, close }: { chat: Chat; message: Message; close: () => void } = $props()
  /**
   * The reasons for a report. They are sent to moderators in this form, whatever the reporter's
   * language.
   */
  const REASONS = ['spam', 'abuse', 'illegal', 'other'] as const
  /**
   * The longest details text, in UTF-16 code units. In any script, this many fit in the 4,096 bytes
   * that a report's reason may have.
   */
  const DETAILS_LENGTH_MAX = 1_000
  const canShareText = $derived(message.encryption === 'opened' && message.text !== '')
  let reason = $state('')
  let details = $state('')
  let sharesText = $state(true)
  let blocks = $state(false)
  let isSent = false
  let showsReceipt = $state(false)

  function send(): Promise<string> {
    return chat.notices.attempt(async () => {
      const options = canShareText && sharesText ? { text: message.text } : {}
      await chat.client.messages.report(
        message,
        [reason, details.trim()].filter(Boolean).join(': '),
        options,
      )
      if (blocks) await chat.client.blocks.add(message.sender)
      isSent = true
    })
  }
</script>

{#if showsReceipt}
  <Sheet title={t('report.sent')} {close}><p>{t('report.thanks')}</p></Sheet>
{:else}
  <Confirm
    title={t('report.title')}
    action={t('report.action')}
    confirm={send}
    disabled={!reason}
    close={() => {
      if (isSent) showsReceipt = true
      else close()
    }}
  >
    <QuotedMessage {chat} {message} />
    <div role="radiogroup" aria-label={t('report.reason')}>
      {#each REASONS as value (value)}
        <label class="choice">
          <input type="radio" name="reason" {value} bind:group={reason} />
          {t(`report.reason.${value}`)}
        </label>
      {/each}
    </div>
    <label class="field">
      {t('report.details')}<textarea
        bind:value={details}
        dir="auto"
        rows="2"
        maxlength={DETAILS_LENGTH_MAX}></textarea>
    </label>
    <div>
      {#if canShareText}<label class="choice">
          <input type="checkbox" bind:checked={sharesText} />
          {t('report.shareText')}
        </label>{/if}
      {#if !chat.access.blocked.includes(message.sender) || blocks}
        <label class="choice">
          <input type="checkbox" bind:checked={blocks} />
          {t('report.block')}
        </label>
      {/if}
    </div>
    <p class="small soft">
      {message.encryption
        ? t('report.seenEncrypted', { text: canShareText && sharesText })
        : t('report.seen')}
    </p>
  </Confirm>
{/if}
