<!-- Dialog that crops a picture to a square and sets it as the avatar. Dragging or the arrow keys move the picture. -->
<script lang="ts">
  import Confirm from '../../ui/Confirm.svelte'
  import { cropSide, drawAvatar, encodeAvatar } from './avatar-image'
  import { t } from '../i18n'

  interface Props {
    picture: ImageBitmap
    /**
     * Stores the cropped image. Resolves with an error message, or with an empty string on success.
     */
    store: (image: Blob) => Promise<string>
    close: () => void
  }
  const { picture, store, close }: Props = $props()
  const KEY_STEP_PX = 16
  const DIRECTIONS: Record<string, [number, number]> = {
    ArrowLeft: [-1, 0],
    ArrowRight: [1, 0],
    ArrowUp: [0, -1],
    ArrowDown: [0, 1],
  }
  const crop = $state({ zoom: 1, x: 0.5, y: 0.5 })
  let canvas: HTMLCanvasElement
  let pointer: { x: number; y: number } | undefined
  $effect(() => drawAvatar(canvas, picture, crop))

  /** Moves the picture by screen pixels. */
  function move(right: number, down: number) {
    const side = cropSide(picture, crop)
    const shift = (from: number, pixels: number, length: number) => {
      return length > side
        ? Math.min(1, Math.max(0, from - (pixels * side) / canvas.clientWidth / (length - side)))
        : from
    }
    crop.x = shift(crop.x, right, picture.width)
    crop.y = shift(crop.y, down, picture.height)
  }
  function onPointerDown({ pointerId, clientX, clientY }: PointerEvent) {
    canvas.setPointerCapture(pointerId)
    pointer = { x: clientX, y: clientY }
  }
  function onPointerMove({ pointerId, isPrimary, clientX, clientY }: PointerEvent) {
    if (!pointer || !isPrimary || !canvas.hasPointerCapture(pointerId)) return
    move(clientX - pointer.x, clientY - pointer.y)
    pointer = { x: clientX, y: clientY }
  }
  function onKeydown(event: KeyboardEvent) {
    const direction = DIRECTIONS[event.key]
    if (!direction) return
    event.preventDefault()
    move(direction[0] * KEY_STEP_PX, direction[1] * KEY_STEP_PX)
  }
  async function save() {
    const image = await encodeAvatar(canvas)
    return image ? store(image) : t('profile.badPicture')
  }
</script>

<Confirm title={t('profile.crop')} action={t('profile.usePicture')} confirm={save} {close} harmless>
  <!-- svelte-ignore a11y_no_interactive_element_to_noninteractive_role (no widget role describes moving in two directions) -->
  <canvas
    bind:this={canvas}
    tabindex="0"
    role="application"
    aria-label={t('profile.preview')}
    onpointerdown={onPointerDown}
    onpointermove={onPointerMove}
    onkeydown={onKeydown}
  ></canvas>
  <p class="small soft">{t('profile.cropHint')}</p>
  <label>
    {t('profile.zoom')} <input type="range" min="1" max="4" step="0.05" bind:value={crop.zoom} />
  </label>
</Confirm>

<style>
  canvas {
    justify-self: center;
    width: 14rem;
    height: 14rem;
    border-radius: 50%;
    box-shadow: 0 0 0 1px var(--line);
    cursor: move;
    touch-action: none;
  }
  p {
    text-align: center;
  }
  label {
    display: flex;
    align-items: center;
    gap: 0.8rem;
    white-space: nowrap;
  }
  input {
    flex: 1;
    min-width: 0;
    padding: 0;
  }
</style>
