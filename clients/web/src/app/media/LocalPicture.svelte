<!-- The preview of a picture that has not been sent. `read` is called once. -->
<script lang="ts">
  import { onMount } from 'svelte'
  import Icon from '../../ui/Icon.svelte'
  import { PictureLoader } from './picture.svelte'

  const { read }: { read: () => Promise<Blob | undefined> } = $props()
  const loader = new PictureLoader()
  onMount(() => loader.load(read))
</script>

<div>
  {#if loader.picture}<img src={loader.picture.url} alt="" draggable="false" />{:else}<Icon
      name="picture"
    />{/if}
</div>

<style>
  div {
    display: flex;
    align-items: center;
    justify-content: center;
    width: 100%;
    height: 100%;
  }
  img {
    width: 100%;
    height: 100%;
    object-fit: scale-down;
  }
</style>
