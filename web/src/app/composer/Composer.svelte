<!--
  The message input. Drafts survive reloads and outages. Enter sends; Shift+Enter adds a line.
-->
<script lang="ts">
  import { onMount, tick, untrack } from 'svelte'
  import { SynodError, type Conversation, type Message } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import Icon from '../../ui/Icon.svelte'
  import { stripPhotoMetadata } from './pictures'
  import MentionSuggestions from './MentionSuggestions.svelte'
  import MessagePreview from '../common/MessagePreview.svelte'
  import { formatSize, messageSummary } from '../format'
  import { t } from '../i18n'

  interface Props { chat: Chat; conversation: Conversation; replying: Message | undefined; editing: Message | undefined; sent: () => void }
  let { chat, conversation, replying = $bindable(), editing = $bindable(), sent }: Props = $props()
  const TEXT_BYTES_MAX = 64 << 10
  const FILES_MAX = 32
  /** Marks a key that an input method handled. Safari clears `isComposing` before the last one. */
  const IME_KEY_CODE = 229

  /** Blur and unmount handlers run when `conversation` is already another one, or none. */
  const peer = untrack(() => conversation.peer)
  let text = $state(untrack(() => conversation.draft))
  /** The draft, saved while a message is being edited. */
  let savedDraft: string | undefined
  let files = $state.raw<File[]>([])
  let problem = $state('')
  let area = $state<HTMLTextAreaElement>()!
  let suggestions = $state<MentionSuggestions>()
  let picker: HTMLInputElement
  let saveTimer: ReturnType<typeof setTimeout> | undefined
  const tooLong = $derived(text.length * 3 > TEXT_BYTES_MAX && new TextEncoder().encode(text).length > TEXT_BYTES_MAX)
  const empty = $derived(!text.trim() && (files.length === 0 || editing !== undefined))

  export function focus() { area.focus() }

  $effect(() => {
    if (editing) {
      savedDraft ??= untrack(() => text)
      text = editing.text
    } else if (savedDraft !== undefined) {
      text = savedDraft
      savedDraft = undefined
    }
  })
  onMount(() => {
    if (matchMedia('(hover: hover)').matches) area.focus()
    return () => { if (saveTimer) { clearTimeout(saveTimer); saveDraft() } }
  })

  function saveDraft() {
    saveTimer = undefined
    void chat.client.saveDraft(peer, savedDraft ?? text)
  }
  function onInput() {
    clearTimeout(saveTimer)
    saveTimer = setTimeout(saveDraft, 400)
    if (!editing && conversation.kind !== 'channel') chat.client.setTyping(peer)
  }
  function stopTyping() { chat.client.setTyping(peer, false) }

  async function send(event?: Event) {
    event?.preventDefault()
    if (empty || tooLong) return
    clearTimeout(saveTimer)
    saveTimer = undefined
    // Blank lines around the text are dropped, but the first line keeps its indentation.
    const [body, repliedTo, edited, attached] = [text.trimEnd().replace(/^\s*\n/, ''), replying, editing, files]
    text = ''
    problem = ''
    if (!edited) files = []
    cancel()
    stopTyping()
    try {
      if (edited) return await chat.client.edit(edited, body)
      await chat.client.enqueue(peer, body, { replyTo: repliedTo?.seq ?? 0, files: attached, mentions: suggestions?.mentionsIn(body) })
      sent()
    } catch (error) {
      if (error instanceof SynodError) return chat.showError(error)
      console.error('synod: the store write failed', error)
      problem = t('composer.noStorage')
      replying = repliedTo
      editing = edited
      if (!edited) files = [...attached, ...files]
      await tick()
      text = edited || !text ? body : `${body}\n${text}`
    }
  }
  function cancel() {
    replying = undefined
    editing = undefined
  }
  function onKeydown(event: KeyboardEvent) {
    if (event.isComposing || event.keyCode === IME_KEY_CODE || suggestions?.handleKey(event)) return
    if (event.key === 'Enter' && !event.shiftKey) void send(event)
    if (event.key === 'Escape') cancel()
  }
  async function add(more: FileList | null | undefined) {
    if (!more || editing) return
    const added = await Promise.all([...more].map(stripPhotoMetadata))
    files = [...files, ...added].slice(0, FILES_MAX)
  }
  function onPaste(event: ClipboardEvent) {
    const data = event.clipboardData
    // Office programs put a picture of the copied text on the clipboard too.
    const isRichText = data?.types.includes('text/html') && data.getData('text/plain').trim() !== ''
    if (data?.files.length && !isRichText) { event.preventDefault(); void add(data.files) }
  }
</script>

<svelte:window ondragover={(event) => event.preventDefault()} ondrop={(event) => { event.preventDefault(); void add(event.dataTransfer?.files) }} />

<form onsubmit={send}>
  {#if peer.kind === 'group'}<MentionSuggestions bind:this={suggestions} {chat} {conversation} {area} {text} disabled={editing !== undefined} />{/if}
  {#if replying || editing}
    <p class="about small">
      <MessagePreview who={editing ? t('composer.editing') : t('composer.replyingTo', { name: replying ? chat.nameOf(replying.sender) : '' })} what={messageSummary((editing ?? replying)!)} />
      <button type="button" class="icon" onclick={cancel} aria-label={t('ui.cancel')}><Icon name="close" size={16} /></button>
    </p>
  {/if}
  {#if files.length > 0}
    <ul class="small">
      {#each files as file, at (file)}
        <li><Icon name="file" size={16} /> <span class="cut">{file.name}</span> <span class="soft size">{formatSize(file.size)}</span>
          <button type="button" class="icon" onclick={() => { files = files.filter((_, other) => other !== at) }} aria-label={t('composer.removeFile', { name: file.name })}><Icon name="close" size={16} /></button></li>
      {/each}
    </ul>
  {/if}
  {#if tooLong || problem}<p class="problem small" role="alert">{tooLong ? t('composer.tooLong') : problem}</p>{/if}
  <div class="row">
    <input type="file" multiple hidden bind:this={picker} onchange={async () => { await add(picker.files); picker.value = '' }} />
    <button type="button" class="icon" onclick={() => picker.click()} aria-label={t('composer.addFiles')} disabled={editing !== undefined}><Icon name="clip" /></button>
    <textarea bind:this={area} bind:value={text} oninput={onInput} onkeydown={onKeydown} onpaste={onPaste} onblur={stopTyping}
      rows="1" dir="auto" placeholder={t('composer.placeholder')} aria-label={t('composer.label', { conversation: chat.titleOf(conversation) })}></textarea>
    <button class="icon main" disabled={empty || tooLong} aria-label={editing ? t('composer.save') : t('composer.send')}><Icon name="send" /></button>
  </div>
</form>

<style>
  form { padding: 0.6rem clamp(0.6rem, 3vw, 2rem) max(0.7rem, env(safe-area-inset-bottom)); border-top: 1px solid var(--line); background: var(--panel); }
  .row { display: flex; align-items: flex-end; gap: 0.5rem; }
  textarea { flex: 1; min-width: 0; resize: none; field-sizing: content; max-height: 40dvh; min-height: 2.6rem; border-radius: 1.3rem; padding: 0.55rem 1rem; }
  .about { display: flex; align-items: center; justify-content: space-between; gap: 0.5rem; padding-inline-start: 0.8rem; border-inline-start: 3px solid var(--accent); margin-bottom: 0.4rem; }
  ul { display: flex; flex-wrap: wrap; gap: 0.4rem; margin-bottom: 0.4rem; }
  .size { flex: none; }
  li { display: flex; align-items: center; gap: 0.35rem; max-width: 18rem; padding-inline-start: 0.6rem; border-radius: 0.6rem; background: var(--raised); }
</style>
