<!--
  Shows a message's pictures over the whole page. PhotoSwipe does the swiping, zooming and panning. The
  buttons and keys are ours, because its own are made from HTML strings, which a page with Trusted Types forbids.
-->
<script lang="ts">
  import { onMount, untrack } from 'svelte'
  import PhotoSwipe, { type SlideData } from 'photoswipe'
  import 'photoswipe/style.css'
  import { openPicture, type Picture } from '@synod/sdk'
  import type { Chat } from '../chat.svelte'
  import { containEscape } from '../../ui/escape'
  import Icon from '../../ui/Icon.svelte'
  import { t } from '../i18n'
  import type { AttachedFile } from './files'
  import { saveFile, Transfer } from './transfer.svelte'

  const {
    chat,
    pictures,
    first,
    close,
  }: { chat: Chat; pictures: AttachedFile[]; first: number; close: () => void } = $props()
  /** The distance that an arrow key moves a zoomed picture. */
  const PAN_PX = 80
  const loader = new Transfer()
  const saving = new Transfer()
  let dialog: HTMLDialogElement
  let stage: HTMLElement
  let index = $state(untrack(() => first))
  let isZoomed = $state(false)
  /** The pictures that have loaded, by index. */
  let loaded = $state.raw<Record<number, Picture>>({})
  let gallery: PhotoSwipe
  const file = $derived(pictures[index]!)
  /**
   * The gallery's slides. Each starts with the type `loading`, which keeps it empty, because the
   * gallery only draws a slide whose type is `image`.
   */
  const slides: SlideData[] = untrack(() => pictures.map(() => ({ type: 'loading' })))

  onMount(() => {
    dialog.showModal()
    stage.focus()
    gallery = new PhotoSwipe({
      dataSource: slides,
      index,
      appendToEl: stage,
      getViewportSizeFn: () => ({ x: stage.clientWidth, y: stage.clientHeight }),
      showHideAnimationType: 'none',
      bgOpacity: 0,
      padding: { top: 0, right: 0, bottom: 8, left: 0 },
      tapAction: false,
      wheelToZoom: true,
      secondaryZoomLevel: ({ fit }) => Math.max(1, 2 * fit),
      // Turn off these features of the gallery, because our own dialog and the buttons below
      // replace them.
      ...{ trapFocus: false, returnFocus: false, escKey: false, arrowKeys: false },
      ...{
        close: false,
        zoom: false,
        counter: false,
        preloader: false,
        arrowPrev: false,
        arrowNext: false,
      },
    })
    gallery.on('contentLoad', (event) => {
      if (event.content.type !== 'loading') return
      event.preventDefault()
      event.content.element = document.createElement('div')
    })
    gallery.on('change', () => {
      index = gallery.currIndex
      isZoomed = false
    })
    gallery.on('zoomPanUpdate', ({ slide }) => {
      if (slide === gallery.currSlide) isZoomed = slide.currZoomLevel > slide.zoomLevels.initial
    })
    gallery.on('close', () => dialog?.close())
    gallery.init()
    // The gallery is inside our dialog, so it must not have the role of a dialog itself.
    gallery.element?.removeAttribute('role')
    return () => {
      gallery.destroy()
      for (const picture of Object.values(loaded)) picture.release()
    }
  })

  $effect(() => {
    const wanted = index
    untrack(() => void load(wanted))
  })

  function load(wanted: number) {
    const { uri, name } = pictures[wanted]!
    return loader.run(async (options) => {
      if (loaded[wanted]) return
      const picture = await openPicture(await chat.client.files.download(uri, options))
      if (options.signal.aborted) return picture.release()
      loaded = { ...loaded, [wanted]: picture }
      slides[wanted] = { src: picture.url, width: picture.width, height: picture.height, alt: name }
      gallery.refreshSlideContent(wanted)
    })
  }

  function step(by: number) {
    gallery.goTo((index + by + pictures.length) % pictures.length)
  }

  function onKeydown(event: KeyboardEvent) {
    // Keep the key press from reaching the message log behind the dialog, which has its own key
    // handlers.
    event.stopPropagation()
    const [x, y] =
      { ArrowLeft: [-1, 0], ArrowRight: [1, 0], ArrowUp: [0, -1], ArrowDown: [0, 1] }[event.key] ??
      []
    if (x === undefined || y === undefined || event.altKey || event.metaKey) return
    event.preventDefault()
    const slide = gallery.currSlide
    if (isZoomed) slide?.panTo(slide.pan.x - x * PAN_PX, slide.pan.y - y * PAN_PX)
    else if (x !== 0) step(x)
  }
</script>

<dialog
  bind:this={dialog}
  {@attach containEscape}
  onclose={close}
  onkeydown={onKeydown}
  aria-label={t('viewer.label')}
>
  <div class="bar">
    <p class="title" aria-live="polite">
      <bdi class="cut">{file.name}</bdi>
      {#if pictures.length > 1}<span class="small">
          {t('viewer.position', { position: index + 1, count: pictures.length })}
        </span>{/if}
    </p>
    <button
      class="icon"
      onclick={() => gallery.toggleZoom()}
      disabled={!loaded[index]}
      aria-pressed={isZoomed}
      aria-label={t('viewer.zoom')}
      title={t('viewer.zoom')}
    >
      <Icon name="zoom" />
    </button>
    <button
      class="icon"
      onclick={() => saving.run((options) => saveFile(chat.client, file, options))}
      aria-label={t('attachment.save', { name: file.name })}
      title={t('attachment.save', { name: file.name })}
    >
      <Icon name="download" />
    </button>
    <button
      class="icon"
      onclick={() => dialog.close()}
      aria-label={t('ui.close')}
      title={t('ui.close')}
    >
      <Icon name="close" />
    </button>
  </div>
  {#if saving.isRunning}<progress
      class="saving"
      value={saving.fraction ?? 0}
      aria-label={t('media.downloading', { name: file.name })}
    ></progress>{/if}
  {#if saving.problem}<p class="problem" role="alert">{saving.problem}</p>{/if}
  <!-- PhotoSwipe lays its pictures out from left to right in every language, so the keys and buttons follow that. -->
  <div
    class="stage"
    dir="ltr"
    bind:this={stage}
    tabindex="-1"
    role="group"
    aria-label={file.name}
  ></div>
  <div class="status">
    {#if loader.problem}<p role="alert">{loader.problem}</p>
    {:else if loader.fraction !== undefined}<progress
        value={loader.fraction}
        aria-label={t('media.downloading', { name: file.name })}
      ></progress>{/if}
  </div>
  {#if pictures.length > 1}
    <button class="icon previous" onclick={() => step(-1)} aria-label={t('viewer.previous')}>
      <Icon name="previous" />
    </button>
    <button class="icon next" onclick={() => step(1)} aria-label={t('viewer.next')}>
      <Icon name="next" />
    </button>
  {/if}
</dialog>

<style>
  /* The viewer is dark in both themes. */
  dialog {
    --ink: #e9ece9;
    --soft: #a5afab;
    --raised: #2a302e;
    --accent: #83cfc2;
    --bad: #ff9c91;
    color-scheme: dark;
    accent-color: var(--accent);
  }
  dialog {
    width: 100vw;
    max-width: none;
    height: 100dvh;
    max-height: none;
    padding: 0;
    border: 0;
    background: #0d0f0e;
    color: var(--ink);
  }
  dialog[open] {
    display: flex;
    flex-direction: column;
  }
  .bar {
    display: flex;
    align-items: center;
    gap: 0.25rem;
    padding: 0.5rem;
    padding-inline-start: 1rem;
  }
  .title {
    flex: 1;
    min-width: 0;
    display: flex;
    align-items: baseline;
    gap: 0.7rem;
  }
  .title span {
    flex: none;
    color: var(--soft);
  }
  [aria-pressed='true'] {
    background: var(--raised);
  }
  .saving {
    width: 100%;
    height: 0.3rem;
  }
  .problem,
  .status p {
    padding: 0 1rem;
    text-align: center;
  }
  .stage {
    position: relative;
    flex: 1;
    min-height: 0;
    outline: none;
  }
  .stage > :global(.pswp) {
    position: absolute;
    z-index: 0;
  }
  .status {
    position: absolute;
    inset: 0;
    display: grid;
    place-items: center;
    pointer-events: none;
  }
  .previous,
  .next {
    position: absolute;
    top: 50%;
    background: var(--raised);
    rotate: -90deg;
  }
  .previous {
    left: 0.6rem;
  }
  .next {
    right: 0.6rem;
  }
</style>
