<!-- This user's display name and avatar. -->
<script lang="ts">
  import Avatar from '../common/Avatar.svelte'
  import PictureChooser from '../people/PictureChooser.svelte'
  import type { Chat } from '../chat.svelte'
  import Section from '../../ui/Section.svelte'
  import { NAME_LENGTH_MAX } from '../format'
  import { t } from '../i18n'

  const { chat }: { chat: Chat } = $props()
  const profile = $derived(chat.people.profile(chat.me))
  const isEditable = $derived(chat.access.policies.setProfile === 'anyone')
  const storedName = $derived(profile?.displayName ?? '')
  /** What the user typed; undefined while the field shows the stored name. */
  let typedName = $state<string>()
  let isSaved = $state(false)
  let problem = $state('')
  $effect(() => chat.client.profiles.refresh(chat.me))

  async function saveName(event: SubmitEvent) {
    event.preventDefault()
    const name = typedName
    if (name === undefined) return
    problem = await chat.notices.attempt(() => chat.client.profiles.setDisplayName(name))
    isSaved = !problem
    if (isSaved && typedName === name) typedName = undefined
  }
</script>

<Section title={t('profile.title')}>
  <div class="picture">
    <Avatar user={chat.me} size="large" />
    {#if isEditable}
      <PictureChooser
        {chat}
        hasPicture={profile?.avatar !== undefined}
        save={(image) => chat.client.profiles.setAvatar(image)}
      />
    {:else}<bdi>{chat.nameOf(chat.me)}</bdi>{/if}
  </div>
  {#if isEditable}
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
  {/if}
  <p class="small soft">
    <span role="status">{isSaved ? t('profile.saved') : ''}</span>
    {t('profile.visibility', { userId: chat.me })}
  </p>
  {#if problem}<p class="problem" role="alert">{problem}</p>{/if}
</Section>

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
