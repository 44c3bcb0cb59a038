<!-- A user in a list of suggestions. Namesakes in the list are told apart by their ids. -->
<script lang="ts">
  import Avatar from '../common/Avatar.svelte'
  import UserName from '../common/UserName.svelte'
  import { getPeople } from './people.svelte'

  const { user, among }: { user: string; among: string[] } = $props()
  const people = getPeople()
  const hasNamesake = $derived(
    among.some((other) => other !== user && people.nameOf(other) === people.nameOf(user)),
  )
</script>

<Avatar {user} size="small" /><UserName {user} withId={hasNamesake} />
