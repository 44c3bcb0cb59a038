<!-- The buttons that choose or remove the picture of a user or a group. -->
<script lang="ts">
  import type { Chat } from '../chat.svelte'
  import Confirm from '../../ui/Confirm.svelte'
  import { t } from '../i18n'
  import AvatarCropper from './AvatarCropper.svelte'

  interface Props {
    chat: Chat
    hasPicture: boolean
    /** Stores the cropped image. `null` removes the picture. */
    save: (image: Blob | null) => Promise<void>
  }
  const { chat, hasPicture, save }: Props = $props()
  let picker: HTMLInputElement
  let picture = $state.raw<ImageBitmap>()
  let isRemoving = $state(false)
  let problem = $state('')

  async function openPicture() {
    const file = picker.files?.[0]
    if (!file) return
    picture = await createImageBitmap(file).catch(() => undefined)
    problem = picture ? '' : t('profile.badPicture')
    picker.value = ''
  }
  function closePicture() {
    picture?.close()
    picture = undefined
  }
</script>

<div>
  <input type="file" accept="image/*" hidden bind:this={picker} onchange={openPicture} />
  <button onclick={() => picker.click()}>{t('profile.choosePicture')}</button>
  {#if hasPicture}<button
      class="bad"
      onclick={() => {
        isRemoving = true
      }}
    >
      {t('profile.removePicture')}
    </button>{/if}
  {#if problem}<p class="problem" role="alert">{problem}</p>{/if}
</div>
{#if picture}<AvatarCropper
    {picture}
    store={(image) => chat.notices.attempt(() => save(image))}
    close={closePicture}
  />{/if}
{#if isRemoving}
  <Confirm
    title={t('profile.removePicture')}
    action={t('profile.remove')}
    close={() => {
      isRemoving = false
    }}
    confirm={() => chat.notices.attempt(() => save(null))}
  >
    <p>{t('profile.removeConsequence')}</p>
  </Confirm>
{/if}
