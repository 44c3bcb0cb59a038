<!-- One message with its delivery state, content and actions, or an answer that is still being written. -->
<script lang="ts">
  import { isForwarded, type Conversation, type Message } from '@synod/sdk'
  import Attachments from '../media/Attachments.svelte'
  import Avatar from '../common/Avatar.svelte'
  import type { Chat } from '../chat.svelte'
  import CustomContent from './CustomContent.svelte'
  import Icon from '../../ui/Icon.svelte'
  import { onContextMenu, onSwipe, type Anchor } from '../../ui/gestures'
  import { offeredActions } from './actions'
  import LinkCard from './LinkCard.svelte'
  import { linksIn } from './markup'
  import PendingActions from './PendingActions.svelte'
  import Reactions from './Reactions.svelte'
  import MessagePreview from '../common/MessagePreview.svelte'
  import MessageText from './MessageText.svelte'
  import PendingFiles from '../media/PendingFiles.svelte'
  import ThreadLink from '../thread/ThreadLink.svelte'
  import { answerKey, type TimelineItem } from '../conversation/timeline'
  import RevealId from '../common/RevealId.svelte'
  import UserName from '../common/UserName.svelte'
  import UnlockButton from '../encryption/UnlockButton.svelte'
  import {
    formatDateTime,
    formatTime,
    hueOf,
    isFromUnapprovedDevice,
    messageSummary,
  } from '../format'
  import { t } from '../i18n'

  interface Props {
    chat: Chat
    conversation: Conversation
    item: Extract<TimelineItem, { kind: 'message' | 'waiting' | 'partial' }>
    reply: (message: Message) => void
    edit: (message: Message) => void
    /** Whether the bubble is in the panel of a thread instead of in the conversation's log. */
    inThread?: boolean
  }
  const { chat, conversation, item, reply, edit, inThread = false }: Props = $props()

  const stored = $derived(item.kind === 'message' ? item.message : undefined)
  const outgoing = $derived(item.kind === 'waiting' ? item.message : undefined)
  const finished = $derived(stored ?? outgoing)
  const sender = $derived(item.kind === 'waiting' ? chat.me : item.message.sender)
  const own = $derived(item.kind === 'waiting' || item.own)
  const delivery = $derived(item.kind === 'partial' ? undefined : item.state)
  const deleted = $derived(stored?.deleted ?? false)
  const unreadable = $derived(
    (['before', 'gone', 'forged', 'clear'] as const).find(
      (reason) => reason === stored?.encryption,
    ),
  )
  const isUnapproved = $derived(stored !== undefined && isFromUnapprovedDevice(stored))
  // Label a plaintext message in an encrypted conversation, because a node can forge messages and
  // place them before the start of encryption.
  const isPlaintext = $derived(conversation.encrypted && stored && !stored.encryption && !deleted)
  const follows = $derived(item.follows)
  const isStreamed = $derived(
    item.kind !== 'waiting' && chat.current.streamed.includes(answerKey(item.message)),
  )
  /**
   * The message to quote, if any. A quote is left out where it adds nothing: in a thread's panel if
   * it quotes the root, and outside threads if it quotes the message directly above.
   *
   * The second rule also keeps a streamed answer from jumping. While the answer is streamed, the
   * client does not know which message it replies to. A quote would therefore appear only when the
   * answer ends, and would push the text down.
   */
  const quotedSeq = $derived.by(() => {
    if (!finished || deleted) return 0
    const { replyTo, thread } = finished
    const isRedundant = thread
      ? inThread && replyTo === thread
      : replyTo + 1 === (stored?.seq ?? conversation.last + 1)
    return isRedundant ? 0 : replyTo
  })
  const hasAvatar = $derived(!own && conversation.peer.kind === 'group')
  const isPinned = $derived(
    stored !== undefined && conversation.pins?.includes(stored.seq) === true,
  )
  const offered = $derived(stored && offeredActions(chat, conversation, stored))
  const text = $derived(item.message.text)
  const previewUrl = $derived(finished?.linkPreview?.url)
  /**
   * Show the preview only if the text contains its link. An edit may have removed the link, and a
   * sender can attach a preview of any other page.
   */
  const showsPreview = $derived(
    previewUrl !== undefined &&
      URL.canParse(previewUrl) &&
      linksIn(text).includes(new URL(previewUrl).href),
  )
  const isEdited = $derived(stored !== undefined && stored.edits > 0 && !deleted)
  /**
   * The text of the bubble's footer, which includes the time. An invisible copy of it is appended
   * to the message's last line, to reserve space for the footer.
   */
  const footText = $derived(
    [
      isPlaintext && t('bubble.notEncrypted'),
      isEdited && t('bubble.edited'),
      finished && formatTime(finished.at),
    ]
      .filter(Boolean)
      .join('  '),
  )
  let isStopping = $state(false)

  function openMenu(anchor: Anchor): boolean {
    if (!stored || !offered) return false
    chat.current.menu = { message: stored, anchor, reply, edit }
    return true
  }

  function stop() {
    isStopping = true
    chat.client.messages.stopStream(conversation.peer, item.message).catch((error: unknown) => {
      isStopping = false
      chat.notices.showError(error)
    })
  }
</script>

<article
  class:own
  class:follows
  class:partial={!finished}
  class:with-avatar={hasAvatar}
  class:highlighted={!inThread && stored?.seq === chat.current.highlightedSeq}
  data-hue={hueOf(sender)}
  {@attach onContextMenu(openMenu, 'a, video, slot, dialog')}
  {@attach onSwipe(
    () => offered?.reply === true,
    () => reply(stored!),
    'input, video, slot, dialog',
  )}
  part="message"
  data-state={delivery}
  aria-busy={!finished || undefined}
  id={stored && !inThread ? `message-${stored.seq}` : undefined}
  tabindex="-1"
>
  {#if hasAvatar && !follows}<span class="picture"><Avatar user={sender} size="small" /></span>{/if}
  <div class="bubble" part="bubble {own ? 'own' : 'other'}-bubble" class:unapproved={isUnapproved}>
    {#if hasAvatar && !follows}
      <p class="sender small" part="sender">
        <RevealId user={sender}><UserName user={sender} /></RevealId>
      </p>
    {/if}
    {#if stored && isUnapproved}<p class="warning small">
        <Icon name="warning" size={16} />
        {t('bubble.unapprovedDevice', { name: chat.labelOf(stored.sender) })}
      </p>{/if}
    {#if finished && isForwarded(finished)}<p class="forwarded small soft">
        <Icon name="forward" size={14} />
        {t('bubble.forwarded')}
      </p>{/if}
    {#if quotedSeq > 0}
      <button
        class="quote small"
        part="quote"
        onclick={() => chat.current.seek({ peer: conversation.peer, seq: quotedSeq })}
      >
        {#if item.kind !== 'partial' && item.repliedTo}<MessagePreview
            who={chat.nameOf(item.repliedTo.sender)}
            what={messageSummary(item.repliedTo, chat)}
          />{:else}{t('bubble.earlierMessage')}{/if}
      </button>
    {/if}
    {#if !deleted && !unreadable}
      {#if stored?.uris.length}<Attachments {chat} message={stored} />{/if}
      {#if outgoing?.files.length}<PendingFiles {chat} message={outgoing} />{/if}
    {/if}
    <!-- The time follows the direction of the text, so that it stands where the last line ends. A streamed answer keeps it on its own line, or its last line would move when it ends. -->
    <div
      class="body"
      class:inline-time={finished && !isStreamed}
      dir={text ? 'auto' : undefined}
      style:--foot-text={JSON.stringify(footText)}
      style:--foot-icons={Number(isPinned) + Number(delivery !== undefined)}
    >
      {#if deleted}
        <p class="soft">{stored?.deletedBy ? t('deletion.byAdmin') : t('bubble.deleted')}</p>
      {:else if unreadable}
        <p class="soft sealed">
          <Icon name="lock" size={16} />
          {t(`bubble.unreadable.${unreadable}`)}
        </p>
        {#if item.kind === 'message' && item.offersRecovery}<UnlockButton {chat} />{/if}
      {:else}
        <CustomContent host={chat.host} message={finished}>
          {#if text}
            <MessageText
              {text}
              mentions={finished?.mentions}
              mentionAll={finished?.mentionAll}
              me={chat.me}
              {isStreamed}
              isUnfinished={!finished}
            />
            {#if showsPreview && finished?.linkPreview}<LinkCard
                preview={finished.linkPreview}
              />{/if}
          {:else if stored?.custom && stored.uris.length === 0}
            <p class="soft">{t('preview.custom')}</p>
          {/if}
        </CustomContent>
      {/if}
      {#if finished && !inThread && chat.access.shows('thread')}<ThreadLink
          {chat}
          message={finished}
        />{/if}
      <p class="foot small soft" part="time">
        {#if isPlaintext}<span title={t('bubble.notEncrypted.hint')}>
            {t('bubble.notEncrypted')}
          </span>{/if}
        {#if isPinned}<span title={t('sidebar.pinned')}>
            <Icon name="pin" size={13} /><span class="sr-only">{t('sidebar.pinned')}</span>
          </span>{/if}
        {#if isEdited}<span>{t('bubble.edited')}</span>{/if}
        {#if finished}
          <time
            dir={t.locale.dir}
            datetime={new Date(finished.at).toISOString()}
            title={formatDateTime(finished.at)}
          >
            {formatTime(finished.at)}
          </time>
        {:else}{t('bubble.writing')}{/if}
        {#if delivery}<span
            class="state {delivery}"
            part="delivery"
            title={t(`bubble.state.${delivery}`)}
          >
            <Icon name={delivery} size={15} /><span class="sr-only">
              {t(`bubble.state.${delivery}`)}
            </span>
          </span>{/if}
      </p>
    </div>
  </div>

  {#if !finished && !own}
    <button
      class="icon stop"
      part="stop"
      onclick={stop}
      disabled={isStopping}
      aria-label={t('bubble.stop')}
      title={t('bubble.stop')}
    >
      <Icon name="stop" size={16} />
    </button>
  {/if}
  {#if offered}
    <button
      class="icon more"
      onclick={({ currentTarget }) => openMenu(currentTarget)}
      aria-haspopup="menu"
      aria-label={t('actions.open')}
    >
      <Icon name="more" size={20} />
    </button>
    {#if offered.reply}<span class="swipe-hint"><Icon name="reply" /></span>{/if}
  {/if}
  {#if stored}<Reactions {chat} {conversation} message={stored} />{/if}
  {#if outgoing}<PendingActions {chat} {conversation} {outgoing} />{/if}
</article>

<style>
  article {
    --direction: 1;
    position: relative;
    display: grid;
    grid-template-columns: minmax(0, auto) auto 1fr;
    align-items: center;
    margin-top: 0.5rem;
    border-radius: var(--round);
    touch-action: pan-y pinch-zoom;
  }
  [data-hue='0'] {
    --sender: light-dark(#1f675e, #7fd3c5);
  }
  [data-hue='1'] {
    --sender: light-dark(#9a4a14, #f2ad78);
  }
  [data-hue='2'] {
    --sender: light-dark(#3a56b0, #a3b8fa);
  }
  [data-hue='3'] {
    --sender: light-dark(#a3346f, #f3a0cb);
  }
  [data-hue='4'] {
    --sender: light-dark(#4f6a12, #b9d47a);
  }
  [data-hue='5'] {
    --sender: light-dark(#7040b0, #cbaef7);
  }
  article:dir(rtl) {
    --direction: -1;
  }
  article:global([style*='--swipe']) {
    translate: calc(var(--swipe) * var(--direction) * 3rem);
  }
  .swipe-hint {
    position: absolute;
    inset-inline-start: -2rem;
    color: var(--accent);
    opacity: var(--swipe, 0);
    pointer-events: none;
  }
  .follows {
    margin-top: 2px;
  }
  .own {
    grid-template-columns: 1fr auto minmax(0, auto);
  }
  .with-avatar {
    padding-inline-start: 2.35rem;
  }
  .picture {
    position: absolute;
    top: 0;
    inset-inline-start: 0;
  }
  .highlighted .bubble {
    box-shadow:
      0 0 0 2px var(--sender),
      0 0 0 6px color-mix(in srgb, var(--sender) 22%, transparent);
  }
  .bubble {
    grid-row: 1;
    max-width: min(36rem, 80cqw);
    padding: 0.3rem 0.65rem;
    border-radius: var(--round);
    border-start-start-radius: calc(var(--round) / 3);
    background: var(--panel);
    border: 1px solid color-mix(in srgb, var(--line) 60%, transparent);
    line-height: 1.38;
    overflow-wrap: anywhere;
  }
  /* The corners between the messages of a run are tighter. */
  article:has(+ :global(.follows)):not(.own) .bubble {
    border-end-start-radius: calc(var(--round) / 3);
  }
  .own:has(+ :global(.follows)) .bubble {
    border-end-end-radius: calc(var(--round) / 3);
  }
  .own .bubble {
    grid-column: 3;
    background: var(--own);
    border-color: transparent;
    border-start-start-radius: var(--round);
    border-start-end-radius: calc(var(--round) / 3);
  }
  article > :global(.below) {
    grid-column: 1 / -1;
    display: flex;
    flex-wrap: wrap;
    align-items: center;
    gap: 0.25rem;
    margin-block: 0.15rem;
  }
  .own > :global(.below) {
    justify-self: end;
  }
  button.more {
    grid-area: 1 / 2;
    width: 2rem;
    height: 2rem;
    color: var(--soft);
    opacity: 0;
  }
  .more :global(svg) {
    stroke-width: 2.8;
  }
  .more:focus-visible {
    opacity: 1;
  }
  @media (hover: hover) {
    article:hover .more {
      opacity: 1;
    }
  }
  /* A long press opens the menu. The button remains for screen readers and keyboards. */
  @media (hover: none) {
    article {
      user-select: none;
      -webkit-touch-callout: none;
    }
  }
  /* An application may give the bubble a strong colour, on which only `--synod-on-own-message` can be read. */
  .own .bubble:not(.unapproved) {
    --accent: var(--own-accent);
    --on-accent: var(--own);
    --soft: var(--own-soft);
    --bad: var(--own-bad);
    --raised: color-mix(in srgb, var(--own-ink) 12%, transparent);
    color: var(--own-ink);
  }
  /* It is as wide as the button that replaces it, so the answer does not move when it ends. */
  button.stop {
    align-self: end;
    width: 2rem;
    height: 2rem;
    border: 1px solid var(--line);
    background: var(--panel);
    translate: 0.25rem;
  }
  .stop:dir(rtl) {
    translate: -0.25rem;
  }
  article .bubble.unapproved {
    border-color: var(--bad);
    background: var(--panel);
  }
  .warning {
    font-weight: 600;
    color: var(--bad);
  }
  .warning > :global(svg) {
    flex: none;
  }
  .sender,
  .warning,
  .forwarded {
    display: flex;
    align-items: center;
    gap: 0.4rem;
  }
  .sender {
    font-weight: 600;
    color: var(--sender);
  }
  .sealed {
    display: flex;
    align-items: center;
    gap: 0.4rem;
  }
  article:focus-visible {
    outline: none;
  }
  article:focus-visible .bubble {
    outline: 2px solid var(--accent);
  }
  .quote {
    display: block;
    width: 100%;
    min-height: 1.6rem;
    margin-block: 0.15rem 0.2rem;
    padding: 0.1rem 0.5rem;
    border-radius: 0.4rem;
    text-align: start;
    border-inline-start: 3px solid var(--accent);
    background: color-mix(in srgb, var(--accent) 9%, transparent);
  }
  .quote :global(bdi) {
    font-weight: 600;
  }
  .body {
    position: relative;
  }
  .foot {
    display: flex;
    align-items: center;
    justify-content: flex-end;
    gap: 0.25rem;
    font-size: 0.7rem;
    white-space: nowrap;
  }
  /* If a message ends with a paragraph, the time shares its last line. */
  .inline-time > :global(.text:has(+ .foot) > p:last-child::after) {
    content: var(--foot-text) / '';
    display: inline-block;
    padding-inline-start: calc(0.6rem + var(--foot-icons) * (15px + 0.25rem));
    font-size: 0.7rem;
    white-space: pre;
    visibility: hidden;
  }
  .inline-time > :global(.text:has(> p:last-child) + .foot) {
    position: absolute;
    inset-inline-end: 0;
    bottom: -0.05rem;
  }
  .state.read {
    color: var(--accent);
  }
  .state.failed {
    color: var(--bad);
  }
</style>
