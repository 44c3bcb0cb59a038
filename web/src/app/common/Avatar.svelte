<!-- An initial on a colour derived from the name, with an online indicator. -->
<script lang="ts">
  import { initial } from '../format'

  interface Props {
    /** A user's id. Without it, `name` is a group's title. */
    user?: string | undefined
    name?: string
    group?: boolean
    online?: boolean | undefined
    size?: 'small' | 'medium' | 'large'
  }
  const { user, name: title = '', group = false, online = false, size = 'medium' }: Props = $props()
  const name = $derived(user ?? title)
  const hue = $derived([...name].reduce((sum, char) => (sum * 31 + char.codePointAt(0)!) % 6, 7))
</script>

<span class="avatar {size} hue{hue}" class:group aria-hidden="true"><span class="cut">{initial(name)}</span>{#if online}<i></i>{/if}</span>

<style>
  .avatar { position: relative; display: grid; place-items: center; flex: none; width: 2.6rem; height: 2.6rem; border-radius: 50%; color: #fff; font-weight: 600; user-select: none; }
  .small { width: 1.9rem; height: 1.9rem; font-size: 0.8rem; }
  .large { width: 4.5rem; height: 4.5rem; font-size: 1.8rem; }
  .group { border-radius: 0.8rem; }
  .hue0 { background: #2b6a62; } .hue1 { background: #7a4a2e; } .hue2 { background: #44599c; }
  .hue3 { background: #88446c; } .hue4 { background: #56682b; } .hue5 { background: #6a4a95; }
  i { position: absolute; right: -1px; bottom: -1px; width: 0.8rem; height: 0.8rem; border-radius: 50%; background: #2fae72; border: 2px solid var(--panel); }
</style>
