<!-- A user's picture, or an initial on a colour derived from the id or title, with an online indicator. -->
<script lang="ts">
  import { hueOf, initial } from '../format'
  import { getPeople } from '../people/people.svelte'

  interface Props {
    /**
     * The id of the user whose avatar this is. If it is not set, the avatar is a group's, and
     * `name` is the group's title.
     */
    user?: string | undefined
    name?: string
    group?: boolean
    /** The URL of a group's image. */
    picture?: string | undefined
    online?: boolean | undefined
    size?: 'tiny' | 'small' | 'medium' | 'large'
  }
  const {
    user,
    name = '',
    group = false,
    picture,
    online = false,
    size = 'medium',
  }: Props = $props()
  const people = getPeople()
  const hue = $derived(hueOf(user ?? name))
  const url = $derived(user ? people.avatarUrl(user) : picture)
  $effect(() => {
    if (user) people.loadAvatar(user)
  })
</script>

<span class="avatar {size} hue{hue}" class:group part="avatar" aria-hidden="true">
  {#if url}<img src={url} alt="" draggable="false" />{:else}<span class="cut">
      {initial(user ? people.nameOf(user) : name)}
    </span>{/if}
  {#if online}<i></i>{/if}
</span>

<style>
  .avatar {
    position: relative;
    display: grid;
    place-items: center;
    flex: none;
    width: 2.6rem;
    height: 2.6rem;
    border-radius: 50%;
    color: #fff;
    font-weight: 600;
    user-select: none;
  }
  .tiny {
    width: 1.4rem;
    height: 1.4rem;
    font-size: 0.7rem;
  }
  .small {
    width: 1.9rem;
    height: 1.9rem;
    font-size: 0.8rem;
  }
  .large {
    width: 4.5rem;
    height: 4.5rem;
    font-size: 1.8rem;
  }
  .group {
    border-radius: 0.8rem;
  }
  .hue0 {
    background: #2b6a62;
  }
  .hue1 {
    background: #7a4a2e;
  }
  .hue2 {
    background: #44599c;
  }
  .hue3 {
    background: #88446c;
  }
  .hue4 {
    background: #56682b;
  }
  .hue5 {
    background: #6a4a95;
  }
  .cut {
    max-width: 100%;
  }
  img {
    position: absolute;
    inset: 0;
    width: 100%;
    height: 100%;
    border-radius: inherit;
    object-fit: cover;
  }
  i {
    position: absolute;
    inset-inline-end: -1px;
    bottom: -1px;
    width: 0.8rem;
    height: 0.8rem;
    border-radius: 50%;
    background: #2fae72;
    border: 2px solid var(--panel);
  }
</style>
