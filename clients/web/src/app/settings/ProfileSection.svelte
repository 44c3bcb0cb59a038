<!-- This user's display name and avatar. -->
<script lang="ts">
  import Avatar from '../common/Avatar.svelte'
  import AvatarCropper from '../people/AvatarCropper.svelte'
  import type { Chat } from '../chat.svelte'
  import Confirm from '../../ui/Confirm.svelte'
  import Section from '../../ui/Section.svelte'
  import { NAME_LENGTH_MAX } from '../format'
  import { t } from '../i18n'

  const { chat }: { chat: Chat } = $props()
  const profile = $derived(chat.people.profile(chat.me))
  const storedName = $derived(profile?.displayName ?? '')
  /** What the user typed; undefined while the field shows the stored name. */
  let typedName = $state<string>()
  let picker: HTMLInputElement
  let picture = $state.raw<ImageBitmap>()
  let isRemoving = $state(false)
  let isSaved = $state(false)
  let problem = $state('')
  $effect(() => chat.client.profiles.refresh(chat.me))

  async function saveName(event: SubmitEvent) {
    event.preventDefault()
    const name = typedName
    if (name === undefined) return
    problem = await chat.attempt(() => chat.client.profiles.setDisplayName(name))
    isSaved = !problem
    if (isSaved && typedName === name) typedName = undefined
  }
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

<Section title={t('profile.title')}>
  <div class="picture">
    <Avatar user={chat.me} size="large" />
    <input type="file" accept="image/*" hidden bind:this={picker} onchange={openPicture} />
    <div>
      <button onclick={() => picker.click()}>{t('profile.choosePicture')}</button>
      {#if profile?.avatar}<button
          class="bad"
          onclick={() => {
            isRemoving = true
          }}
        >
          {t('profile.removePicture')}
        </button>{/if}
    </div>
  </div>
  <form onsubmit={saveName}>
    <label>
      {t('profile.displayName')}
      <input
        bind:value={
          () => typedName ?? storedName,
          (name) => {
            typedName = name
            isSaved = false
          }
        }
        maxlength={NAME_LENGTH_MAX}
        dir="auto"
        autocomplete="name"
        placeholder={chat.me}
      />
    </label>
    <button disabled={(typedName ?? storedName) === storedName}>{t('profile.save')}</button>
  </form>
  <p class="small soft">
    <span role="status">{isSaved ? t('profile.saved') : ''}</span>
    {t('profile.visibility', { userId: chat.me })}
  </p>
  {#if problem}<p class="problem" role="alert">{problem}</p>{/if}
</Section>
{#if picture}<AvatarCropper {chat} {picture} close={closePicture} />{/if}
{#if isRemoving}
  <Confirm
    title={t('profile.removePicture')}
    action={t('profile.remove')}
    close={() => {
      isRemoving = false
    }}
    confirm={() => chat.attempt(() => chat.client.profiles.setAvatar(null))}
  >
    <p>{t('profile.removeConsequence')}</p>
  </Confirm>
{/if}

<style>
  .picture {
    display: flex;
    align-items: center;
    gap: 0.6rem;
  }
  form {
    display: flex;
    align-items: end;
    gap: 0.5rem;
  }
  label {
    display: grid;
    grid-template-columns: minmax(0, 1fr);
    gap: 0.3rem;
    flex: 1;
  }
  p {
    overflow-wrap: anywhere;
  }
  [role='status'] {
    color: var(--good);
    font-weight: 600;
  }
</style>
