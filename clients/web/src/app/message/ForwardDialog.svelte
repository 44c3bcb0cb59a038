<!-- Dialog that chooses the conversation to which a message is forwarded. -->
<script lang="ts">
  import { onDestroy } from 'svelte'
  import type { Conversation, Message } from '@synod/sdk'
  import ConversationAvatar from '../common/ConversationAvatar.svelte'
  import type { Chat } from '../chat.svelte'
  import Confirm from '../../ui/Confirm.svelte'
  import ConversationName from '../common/ConversationName.svelte'
  import Icon from '../../ui/Icon.svelte'
  import MessagePreview from '../common/MessagePreview.svelte'
  import { messageSummary } from '../format'
  import { ConversationSearch } from '../common/conversation-search.svelte'
  import SearchMore from '../common/SearchMore.svelte'
  import { t } from '../i18n'

  const { chat, message, close }: { chat: Chat; message: Message; close: () => void } = $props()
  const SHOWN_MAX = 50
  const group = $props.id()
  let query = $state('')
  let chosenId = $state('')
  let isBusy = $state(false)
  /** Closing the dialog cancels the download of the files. */
  const closed = new AbortController()
  onDestroy(() => closed.abort())

  // svelte-ignore state_referenced_locally (a page has one chat)
  const search = new ConversationSearch(chat, () => query.trim())
  const isWritable = (row: Conversation) =>
    chat.access.canWrite(row) && (message.uris.length === 0 || chat.access.can(row, 'attach'))
  const targets = $derived(search.matches.filter(isWritable).slice(0, SHOWN_MAX))
  const chosen = $derived(targets.find(({ id }) => id === chosenId))

  async function forward() {
    if (!chosen) return
    const { peer } = chosen
    isBusy = true
    const problem = await chat.notices.attempt(() =>
      chat.client.messages.forward(message, peer, { signal: closed.signal }),
    )
    isBusy = false
    if (!problem) chat.show(peer)
    return problem
  }
</script>

<Confirm
  title={t('forward.title')}
  action={isBusy ? t('forward.busy') : t('forward.action')}
  confirm={forward}
  {close}
  disabled={!chosen}
  harmless
>
  <p class="original small soft"><MessagePreview what={messageSummary(message, chat)} /></p>
  <input
    type="search"
    bind:value={query}
    dir="auto"
    placeholder={t('forward.search')}
    aria-label={t('forward.search')}
  />
  <div class="targets" role="radiogroup" aria-label={t('forward.targets')}>
    {#each targets as row (row.id)}
      <label>
        <input type="radio" name={group} value={row.id} bind:group={chosenId} />
        <ConversationAvatar {chat} conversation={row} size="small" />
        <span class="cut name"><ConversationName {chat} conversation={row} withMembers /></span>
        {#if row.encrypted}<Icon name="lock" size={16} /><span class="sr-only">
            {t('forward.encrypted')}
          </span>{/if}
      </label>
    {:else}<p class="soft">{search.isLoading ? t('log.loading') : t('forward.none')}</p>{/each}
  </div>
  {#if query.trim()}<SearchMore {search} />{/if}
  {#if chosen && message.encryption && !chosen.encrypted && !chosen.encryptionRequested}
    <p class="small problem" role="alert">{t('forward.notEncrypted')}</p>
  {/if}
</Confirm>

<style>
  .original,
  .targets,
  input {
    min-width: 0;
  }
  .original {
    padding-inline-start: 0.6rem;
    border-inline-start: 3px solid var(--accent);
  }
  .targets {
    max-height: min(18rem, 38dvh);
    overflow-y: auto;
  }
  label {
    position: relative;
    display: flex;
    align-items: center;
    gap: 0.6rem;
    min-height: 2.75rem;
    padding: 0.3rem 0.6rem;
    border-radius: 0.6rem;
    cursor: pointer;
  }
  label:hover {
    background: var(--paper);
  }
  label:has(:checked) {
    background: var(--raised);
  }
  label input {
    flex: none;
    margin: 0;
  }
  .name {
    flex: 1;
  }
</style>
