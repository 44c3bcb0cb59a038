<!--
  The message input. A draft keeps its text, files and quote across reloads and outages. Enter sends and
  Shift+Enter adds a line, except on a touch screen, where Enter adds the line.
-->
<script lang="ts">
  import { onMount, tick, untrack } from 'svelte'
  import {
    canRecordVoice,
    SynodError,
    type Conversation,
    type Draft,
    type FileToSend,
    type Message,
  } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import { onEscape } from '../../ui/escape'
  import { isTouchScreen } from '../../ui/gestures'
  import Lazy from '../common/Lazy.svelte'
  import EmojiSuggestions from '../emoji/EmojiSuggestions.svelte'
  import { dialogs } from '../lazy-modules'
  import { mayEdit } from '../message/actions'
  import { Caret, replaceText } from './caret.svelte'
  import LinkPreviewTray from './LinkPreviewTray.svelte'
  import Icon from '../../ui/Icon.svelte'
  import { editedMentions } from './edited-mentions'
  import FileTray from './FileTray.svelte'
  import { MentionNames } from './mention-names'
  import MentionSuggestions from './MentionSuggestions.svelte'
  import { SelectedFiles } from './selected-files.svelte'
  import VoiceRecorder from './VoiceRecorder.svelte'
  import MessagePreview from '../common/MessagePreview.svelte'
  import { messageSummary } from '../format'
  import { t } from '../i18n'

  interface Props {
    chat: Chat
    conversation: Conversation
    /**
     * The messages of the log that the composer belongs to. The composer searches them for the
     * message that is being quoted or edited.
     */
    messages: Message[]
    replying: Message | undefined
    editing: Message | undefined
    sent: () => void
    /** The `seq` of the root of the thread that the composer writes to. */
    thread?: number
  }
  let {
    chat,
    conversation,
    messages,
    replying = $bindable(),
    editing = $bindable(),
    sent,
    thread,
  }: Props = $props()
  const TEXT_BYTES_MAX = 64 << 10
  /**
   * The `keyCode` of a key press that an input method editor (IME) handled. Checking `isComposing`
   * is not enough, because Safari clears it before the last key press of a composition.
   */
  const IME_KEY_CODE = 229

  /**
   * The peer is captured once, because by the time that the blur and unmount handlers run,
   * `conversation` is already a different one or undefined.
   */
  const peer = untrack(() => conversation.peer)
  const threadKey = untrack(() => thread && `${conversation.id} ${thread}`)
  const threadDraft = untrack(() =>
    threadKey ? chat.current.threadDrafts.get(threadKey) : undefined,
  )
  let text = $state(untrack(() => (threadKey ? (threadDraft?.text ?? '') : conversation.draft)))
  /**
   * The `seq` of the message that a restored draft replies to, or 0 for none. That message may be
   * too old to be in the log.
   */
  let restoredReplyTo = $state(
    untrack(() => (threadKey ? threadDraft?.replyTo : conversation.draftReplyTo) ?? 0),
  )
  const replyTo = $derived(replying?.seq ?? restoredReplyTo)
  /** The files that the stored draft has; undefined until they have been read. */
  let savedFiles = $state.raw<FileToSend[]>()
  /**
   * The text of the restored draft, with its mentions as user ids.
   *
   * The composer shows mentions as names, and the members and their names may load later. So this
   * text is kept for converting again, until the user changes the text.
   */
  let restored = $state(untrack(() => text))
  /** The text that was set aside while a message is being edited. */
  let draftBeforeEdit: string | undefined
  const files = untrack(() => new SelectedFiles(chat.client, () => conversation.encrypted === true))
  const names = untrack(() => new MentionNames(chat.people))
  let isRecording = $state(false)
  let problem = $state('')
  let area = $state<HTMLTextAreaElement>()!
  let suggestions = $state<MentionSuggestions>()
  let emojiSuggestions = $state<EmojiSuggestions>()
  let previewTray = $state<LinkPreviewTray>()
  /** The button at which the picker of emoji is open. */
  let emojiAnchor = $state<HTMLElement>()
  let voiceNote = $state.raw<FileToSend>()
  const caret = new Caret(() => area)
  let fileInput = $state<HTMLInputElement>()!
  let savedReplyTo = untrack(() => replyTo)
  let savedText = untrack(() => text)
  /** Set while the draft's files are being read. */
  let restoring: Promise<void> | undefined
  let saveTimer: ReturnType<typeof setTimeout> | undefined
  const tooLong = $derived(
    text.length * 3 > TEXT_BYTES_MAX && new TextEncoder().encode(text).length > TEXT_BYTES_MAX,
  )
  /**
   * Whether messages are sent encrypted. This matters for edits, because an encrypted edit can
   * change only the text.
   */
  const isEncrypted = $derived(
    conversation.encrypted === true || conversation.encryptionRequested === true,
  )
  const mayAttach = $derived(chat.access.can(conversation, 'attach'))
  const mayRecord = $derived(mayAttach && chat.access.shows('voice') && canRecordVoice())
  const empty = $derived(!text.trim() && (files.isEmpty || editing !== undefined))

  export function focus() {
    area?.focus()
  }

  $effect(() => {
    if (editing) {
      draftBeforeEdit ??= untrack(() => names.toIds(text))
      const message = editing
      text = untrack(() => names.toNames(message.text, message.mentions))
    } else if (draftBeforeEdit !== undefined) {
      text = restored = draftBeforeEdit
      draftBeforeEdit = undefined
    }
  })
  $effect(() => {
    if (restored && !editing) text = names.toNames(restored, suggestions?.mentionsIn(restored))
  })
  $effect(() => {
    const quoted = replying ?? messages.find(({ seq }) => seq === restoredReplyTo)
    if (!quoted || !restoredReplyTo) return
    replying = quoted
    restoredReplyTo = 0
  })

  // Stop quoting or editing a message that has been deleted or has expired, so that its text does
  // not stay on the screen.
  $effect(() => {
    const isGone = ({ seq }: Message) =>
      seq < conversation.first || messages.some((other) => other.seq === seq && other.deleted)
    if (replying && isGone(replying)) replying = undefined
    if (editing && isGone(editing)) editing = undefined
  })

  $effect(() => {
    if (replyTo !== savedReplyTo || (savedFiles && files.items !== savedFiles)) untrack(saveDraft)
  })

  onMount(() => {
    // A thread's composer appears because the user has just opened that thread.
    const isExpected = thread !== undefined || !chat.current.hasFocusMoved()
    if (isExpected && matchMedia('(hover: hover)').matches && chat.host.mayTakeFocus())
      area.focus({ preventScroll: true })
    restoring = restoreFiles().finally(() => (restoring = undefined))
    return () => {
      // A voice note that was neither sent nor discarded is saved with the draft.
      if (voiceNote) files.items = [...files.items, voiceNote]
      if (saveTimer || voiceNote) saveDraft()
      // Large pictures take a moment to prepare, and the user may leave the conversation before
      // that is done. Save them to the draft once they are ready.
      if (files.isPreparing) void files.prepared().then(saveFiles)
    }
  })

  async function restoreFiles() {
    const hasStored = !threadKey && conversation.draftFiles
    const stored = hasStored
      ? await chat.client.inbox.draft(peer).catch(() => undefined)
      : threadDraft
    const kept = stored?.files ?? []
    files.items = files.items.length > 0 ? [...kept, ...files.items] : kept
    savedFiles = kept
  }

  function saveDraft() {
    clearTimeout(saveTimer)
    saveTimer = undefined
    savedReplyTo = replyTo
    const draft = { text: draftBeforeEdit ?? names.toIds(text), replyTo }
    if (threadKey) {
      chat.current.threadDrafts.set(threadKey, { ...draft, files: files.items })
      return
    }
    // Store the text only if it changed in this tab, so that a text that another tab stored in the
    // meantime is not overwritten needlessly.
    store(draft.text === savedText ? { replyTo } : draft)
    savedText = draft.text
    if (savedFiles !== undefined && files.items !== savedFiles) saveFiles()
  }
  function saveFiles() {
    savedFiles = files.items
    if (!threadKey) return store({ files: files.items })
    const draft = chat.current.threadDrafts.get(threadKey) ?? { text: '', replyTo: 0 }
    chat.current.threadDrafts.set(threadKey, { ...draft, files: files.items })
  }
  function store(parts: Partial<Draft>) {
    chat.client.inbox.saveDraft(peer, parts).catch(() => {
      // The storage is full or closed. Ignore that here, because the user sees the error when they
      // send the message.
    })
  }

  function onInput() {
    restored = ''
    clearTimeout(saveTimer)
    saveTimer = setTimeout(saveDraft, 400)
    if (!editing && conversation.kind !== 'channel') chat.client.setTyping(peer)
  }
  /**
   * Returns the thread for a reply. A reply joins the thread of the message that it answers. If
   * that message is in no thread, it becomes the root of a new one.
   */
  function threadOf(repliedTo: Message | undefined) {
    if (!chat.access.shows('thread')) return undefined
    return thread ?? repliedTo?.thread ?? (replyTo || undefined)
  }
  function stopTyping() {
    chat.client.setTyping(peer, false)
  }

  async function send(event?: Event) {
    event?.preventDefault()
    if (restoring) await restoring
    // Wait for the files that are still being prepared. If one of them is refused, do not send the
    // message yet, so that the user first sees the reason.
    if (files.isPreparing && !editing && !(await files.prepared())) return
    if (empty || tooLong) return
    clearTimeout(saveTimer)
    saveTimer = undefined
    // Blank lines around the text are dropped, but the first line keeps its indentation.
    const body = names
      .toIds(text)
      .trimEnd()
      .replace(/^\s*\n/, '')
    const repliedTo = replying
    const options = { replyTo, thread: threadOf(repliedTo), linkPreview: previewTray?.take() }
    const edited = editing
    const attached = editing ? [] : files.take()
    text = restored = ''
    names.clear()
    problem = ''
    cancel()
    // The SDK does not clear the conversation's draft when a message is sent to a thread. In that
    // case, save the now empty draft here.
    if (!edited && options.thread) saveDraft()
    else if (!edited) savedText = ''
    stopTyping()
    try {
      if (edited) return await saveEdit(edited, body)
      await chat.client.enqueue(peer, body, {
        ...options,
        files: attached,
        mentions: suggestions?.mentionsIn(body),
        mentionAll: suggestions?.mentionsAll(body),
      })
      sent()
    } catch (error) {
      if (error instanceof SynodError) {
        chat.notices.showError(error)
        if (!edited || !error.retryable) return
      } else {
        console.error('synod: the store write failed', error)
        problem = t('composer.noStorage')
      }
      replying = repliedTo
      editing = edited
      files.items = [...attached, ...files.items]
      await tick()
      text = edited || !text ? body : `${body}\n${text}`
    }
  }
  /**
   * Saves an edit. An edit that changes only the text is queued, so it works offline. An edit that
   * changes the mentions needs a connection.
   */
  function saveEdit(message: Message, body: string): Promise<void> {
    const mentions = isEncrypted
      ? undefined
      : editedMentions(message, body, suggestions?.mentionsIn(body) ?? [])
    return mentions
      ? chat.client.messages.update(message, { text: body, mentions })
      : chat.client.messages.edit(message, body)
  }
  /**
   * Cancels an edit, which brings back the draft with its quote. If no edit is in progress, this
   * removes the quote instead.
   */
  function cancel() {
    if (!editing) {
      replying = undefined
      restoredReplyTo = 0
    }
    editing = undefined
  }

  const handleSuggestionKey = (event: KeyboardEvent) =>
    suggestions?.handleKey(event) || emojiSuggestions?.handleKey(event)

  function insertEmoji(emoji: string) {
    replaceText(area, area.selectionStart, emoji)
    if (!isTouchScreen()) focus()
  }
  function onKeydown(event: KeyboardEvent) {
    if (event.isComposing || event.keyCode === IME_KEY_CODE || handleSuggestionKey(event)) return
    const hasCommandKey = event.ctrlKey || event.metaKey
    if (event.key === 'Enter' && !event.shiftKey && (hasCommandKey || !isTouchScreen()))
      void send(event)
    else if (
      event.key === 'ArrowUp' &&
      !text &&
      !replyTo &&
      !editing &&
      !hasCommandKey &&
      !event.altKey
    ) {
      editing = messages.findLast((message) => mayEdit(chat, conversation, message))
      if (editing) event.preventDefault()
    }
  }
  /** Escape closes the suggestions, or else cancels a reply or an edit. */
  function dismiss(event: KeyboardEvent): boolean {
    if (event.keyCode === IME_KEY_CODE) return false
    if (handleSuggestionKey(event)) return true
    const wasBusy = replyTo > 0 || editing !== undefined
    cancel()
    return wasBusy
  }
  /**
   * Sends a voice note as a message of its own. If that fails, the note is attached to the next
   * message instead.
   */
  async function sendVoiceNote(note: FileToSend | undefined) {
    if (matchMedia('(hover: hover)').matches) focus()
    if (!note) return
    const options = { replyTo, thread: threadOf(replying), files: [note] }
    cancel()
    try {
      await chat.client.enqueue(peer, '', options)
      sent()
    } catch {
      problem = t('composer.noStorage')
      files.items = [...files.items, note]
    }
  }
</script>

<form part="composer" onsubmit={send} {@attach onEscape(dismiss)}>
  {#if peer.kind === 'group'}<MentionSuggestions
      bind:this={suggestions}
      {chat}
      {conversation}
      {area}
      {names}
      {text}
      caret={caret.position}
      disabled={editing !== undefined && isEncrypted}
      isEditing={editing !== undefined}
    />{/if}
  {#if chat.access.shows('emoji')}<EmojiSuggestions
      bind:this={emojiSuggestions}
      {chat}
      {area}
      {text}
      caret={caret.position}
    />{/if}
  {#if replyTo || editing}
    {@const quoted = editing ?? replying}
    <p class="about small">
      <MessagePreview
        who={editing
          ? t('composer.editing')
          : replying
            ? t('composer.replyingTo', { name: chat.nameOf(replying.sender) })
            : t('actions.reply')}
        what={quoted ? messageSummary(quoted, chat) : t('bubble.earlierMessage')}
      />
      <button type="button" class="icon" onclick={cancel} aria-label={t('ui.cancel')}>
        <Icon name="close" size={16} />
      </button>
    </p>
  {/if}
  {#if mayAttach || !files.isEmpty}<FileTray
      {files}
      disabled={editing !== undefined || isRecording}
      {focus}
    />{/if}
  {#if chat.access.policies.linkPreviews && chat.access.shows('link-preview') && !editing}
    <LinkPreviewTray bind:this={previewTray} {chat} {peer} {text} {isEncrypted} />
  {/if}
  {#if tooLong || problem}<p class="problem small" role="alert">
      {tooLong ? t('composer.tooLong') : problem}
    </p>{/if}
  <div class="row" class:recording={isRecording}>
    {#if mayAttach}
      <input
        type="file"
        multiple
        hidden
        bind:this={fileInput}
        onchange={() => {
          files.add([...(fileInput.files ?? [])])
          fileInput.value = ''
          focus()
        }}
      />
      <button
        type="button"
        class="icon"
        onclick={() => fileInput.click()}
        aria-label={t('composer.addFiles')}
        disabled={editing !== undefined}
      >
        <Icon name="clip" />
      </button>
    {/if}
    <textarea
      part="input"
      bind:this={area}
      bind:value={text}
      oninput={onInput}
      onkeydown={onKeydown}
      onblur={stopTyping}
      rows="1"
      dir="auto"
      placeholder={thread ? t('thread.reply') : t('composer.placeholder')}
      aria-label={thread
        ? t('thread.reply')
        : t('composer.label', { conversation: chat.titles.of(conversation) })}></textarea>
    {#if chat.access.shows('emoji')}
      <button
        type="button"
        class="icon"
        onclick={({ currentTarget }) => (emojiAnchor = currentTarget)}
        aria-haspopup="dialog"
        aria-label={t('emoji.open')}
      >
        <Icon name="smile" />
      </button>
    {/if}
    {#if isRecording || (empty && !editing && mayRecord)}
      <VoiceRecorder
        {chat}
        bind:stopped={voiceNote}
        bind:isRecording
        bind:problem
        done={sendVoiceNote}
      />
    {:else}
      <!-- The field keeps the focus, so a phone's keyboard stays. -->
      <button
        class="icon main"
        part="send"
        onpointerdown={(event) => event.preventDefault()}
        disabled={empty || tooLong}
        aria-label={editing ? t('composer.save') : t('composer.send')}
      >
        <Icon name="send" />
      </button>
    {/if}
  </div>
</form>
{#if emojiAnchor}
  {@const close = () => (emojiAnchor = undefined)}
  <Lazy source={dialogs} {close}>
    {#snippet children({ EmojiPicker })}<EmojiPicker
        {chat}
        anchor={emojiAnchor!}
        choose={insertEmoji}
        {close}
      />{/snippet}
  </Lazy>
{/if}

<style>
  form {
    padding: 0.6rem clamp(0.6rem, 3cqw, 2rem) max(0.7rem, env(safe-area-inset-bottom));
    border-top: 1px solid var(--line);
    background: var(--panel);
  }
  .row {
    display: flex;
    align-items: flex-end;
    gap: 0.25rem;
  }
  textarea {
    flex: 1;
    min-width: 0;
    resize: none;
    field-sizing: content;
    max-height: 40cqh;
    min-height: 2.6rem;
    border-radius: 1.3rem;
    padding: 0.55rem 1rem;
    outline-offset: -1px;
  }
  .about {
    display: flex;
    align-items: center;
    justify-content: space-between;
    gap: 0.5rem;
    padding-inline-start: 0.8rem;
    border-inline-start: 3px solid var(--accent);
    margin-bottom: 0.4rem;
  }
  .recording > :global(:not(.recorder)) {
    display: none;
  }
</style>
