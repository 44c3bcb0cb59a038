<!-- Previews of the next message's files. It also takes files that are pasted or dropped. -->
<script lang="ts">
  import { on } from 'svelte/events'
  import type { FileToSend } from '@synod/sdk'
  import Icon from '../../ui/Icon.svelte'
  import { cleanFileName, formatSize } from '../format'
  import { t } from '../i18n'
  import { rootOf } from '../../ui/root'
  import { fileKind } from '../media/files'
  import LocalPicture from '../media/LocalPicture.svelte'
  import type { SelectedFiles } from './selected-files.svelte'

  const { files, disabled, focus }: { files: SelectedFiles; disabled: boolean; focus: () => void } =
    $props()
  const PANES = 'section, aside, dialog'
  const ICONS = { picture: 'picture', video: 'play', audio: 'microphone', file: 'file' } as const
  let tray: HTMLElement
  let isDragging = $state(false)

  /**
   * Whether this composer should handle an event. It does unless the event happened in another
   * pane, which may have its own composer.
   */
  function isMine({ target, defaultPrevented }: Event): boolean {
    const pane = target instanceof Element ? target.closest(PANES) : null
    return !defaultPrevented && (!pane || pane === tray.closest(PANES))
  }
  const hasFiles = (event: DragEvent) =>
    isMine(event) && event.dataTransfer?.types.includes('Files') === true

  function add(list: FileList) {
    if (disabled) return
    files.add([...list])
    focus()
  }
  function onPaste(event: ClipboardEvent) {
    const data = event.clipboardData
    // Treat pasted rich text as text even if it comes with a file. Office programs also put a
    // picture of the copied text on the clipboard.
    const isRichText = data?.types.includes('text/html') && data.getData('text/plain').trim() !== ''
    if (!data?.files.length || isRichText || !isMine(event)) return
    event.preventDefault()
    add(data.files)
  }
  function onDragOver(event: DragEvent) {
    const accepts = hasFiles(event)
    if (accepts) event.preventDefault()
    isDragging = accepts && !disabled
  }
  function onDrop(event: DragEvent) {
    isDragging = false
    if (!hasFiles(event)) return
    event.preventDefault()
    add(event.dataTransfer!.files)
  }
  function remove(item: FileToSend) {
    files.remove(item)
    focus()
  }
  function onDragLeave({ relatedTarget }: DragEvent) {
    if (!rootOf(tray).contains(relatedTarget as Node | null)) isDragging = false
  }

  // When the chat is a custom element, files that are pasted or dropped outside that element are
  // left to the application.
  $effect(() => {
    const root = rootOf(tray) as Document
    const removers = [
      on(root, 'paste', onPaste),
      on(root, 'dragover', onDragOver),
      on(root, 'dragleave', onDragLeave),
      on(root, 'drop', onDrop),
    ]
    return () => removers.forEach((remove) => remove())
  })
</script>

<div bind:this={tray}>
  {#if isDragging}<p class="drop"><Icon name="clip" size={32} /> {t('files.drop')}</p>{/if}
  {#if files.items.length > 0}
    <ul class="small" aria-label={t('files.label')}>
      {#each files.items as item (item)}
        {@const name = cleanFileName(item.file.name)}
        {@const kind = fileKind(item.file.type)}
        <li>
          <div class="preview">
            {#if kind === 'picture'}<LocalPicture read={async () => item.file} />{:else}<Icon
                name={ICONS[kind]}
              />{/if}
          </div>
          <p>
            <bdi class="cut">{name}</bdi> <span class="soft">{formatSize(item.file.size)}</span>
          </p>
          <button
            type="button"
            class="icon"
            onclick={() => remove(item)}
            aria-label={t('composer.removeFile', { name })}
          >
            <Icon name="close" size={16} />
          </button>
        </li>
      {/each}
    </ul>
  {/if}
  {#if files.isPreparing}<p class="small soft note" role="status">{t('files.preparing')}</p>{/if}
  {#if files.problems.length > 0}
    <div class="problem small note" role="alert">
      {#each files.problems.slice(0, 3) as problem (problem)}<p>{problem}</p>{/each}
    </div>
  {/if}
</div>

<style>
  ul {
    display: grid;
    grid-template-columns: repeat(auto-fill, minmax(min(14rem, 100%), 1fr));
    gap: 0.4rem;
    max-height: min(9.6rem, 30cqh);
    margin-bottom: 0.5rem;
    overflow-y: auto;
  }
  li {
    display: flex;
    align-items: center;
    gap: 0.5rem;
    padding: 0.25rem;
    border-radius: 0.6rem;
    background: var(--raised);
  }
  li p {
    flex: 1;
    display: grid;
    min-width: 0;
    justify-items: start;
  }
  bdi {
    max-width: 100%;
  }
  .preview {
    flex: none;
    display: flex;
    align-items: center;
    justify-content: center;
    width: 3rem;
    height: 3rem;
    border-radius: 0.4rem;
    background: var(--panel);
    overflow: hidden;
  }
  .note {
    margin-bottom: 0.4rem;
    overflow-wrap: anywhere;
  }
  /* It covers the conversation's pane. */
  .drop {
    position: absolute;
    inset: 0.8rem;
    z-index: 5;
    display: grid;
    place-content: center;
    justify-items: center;
    gap: 0.5rem;
    pointer-events: none;
    border: 2px dashed var(--accent);
    border-radius: var(--round);
    background: var(--panel);
    color: var(--accent);
    font-weight: 600;
  }
</style>
