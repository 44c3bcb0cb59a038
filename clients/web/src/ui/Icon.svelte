<!-- Line icons. They are hidden from screen readers, so callers must supply a text label. -->
<script lang="ts" module>
  const PATHS = {
    back: 'M15 5l-7 7 7 7',
    devices: 'M14 16H4V5h15v3M2 19h12M17 11h5v9h-5z',
    eye: 'M2 12s3.5-7 10-7 10 7 10 7-3.5 7-10 7S2 12 2 12zM12 15a3 3 0 1 0 0-6 3 3 0 0 0 0 6z',
    blocked: 'M12 21a9 9 0 1 0 0-18 9 9 0 0 0 0 18zM5.7 5.7l12.6 12.6',
    account: 'M12 12a4 4 0 1 0 0-8 4 4 0 0 0 0 8zM4.5 21a7.5 7 0 0 1 15 0',
    invitation:
      'M10 14a4 4 0 0 0 5.7 0l3.5-3.5a4 4 0 0 0-5.7-5.7L12 6.3M14 10a4 4 0 0 0-5.7 0l-3.5 3.5a4 4 0 0 0 5.7 5.7l1.5-1.5',
    timer: 'M12 21a8 8 0 1 0 0-16 8 8 0 0 0 0 16zM12 9v4l2.5 1.5M9.5 2h5',
    rename: 'M4 20l1-4.5L16.5 4 20 7.5 8.5 19zM14 6.5l3.5 3.5',
    plus: 'M12 5v14M5 12h14',
    send: 'M4 12l16-8-5 16-3.5-6.5z',
    forward: 'M14 5l7 6.5-7 6.5M21 11.5H11a8 8 0 0 0-8 8',
    clip: 'M20 11l-8.5 8.5a5 5 0 0 1-7-7L13 4a3.4 3.4 0 0 1 4.8 4.8L9.5 17a1.7 1.7 0 0 1-2.4-2.4L15 6.8',
    more: 'M6 12h.01M12 12h.01M18 12h.01',
    close: 'M6 6l12 12M18 6L6 18',
    people:
      'M9 11a3.5 3.5 0 1 0 0-7 3.5 3.5 0 0 0 0 7zM2.5 20a6.5 6.5 0 0 1 13 0M16 4.5a3.5 3.5 0 0 1 0 6M18 14.5a6.5 6.5 0 0 1 3.5 5.5',
    info: 'M12 21a9 9 0 1 0 0-18 9 9 0 0 0 0 18zM12 11v5.5M12 7.5h.01',
    gear: 'M4 7h10M18 7h2M4 17h2M10 17h10M16 9.5a2.5 2.5 0 1 0 0-5 2.5 2.5 0 0 0 0 5zM8 19.5a2.5 2.5 0 1 0 0-5 2.5 2.5 0 0 0 0 5z',
    file: 'M7 3h7l5 5v13H7zM14 3v5h5',
    picture: 'M4 5h16v14H4zM4 16l5-5 4 4 2.5-2.5L20 17M15.5 9h.01',
    play: 'M8.5 5.5v13l10-6.5z',
    stop: 'M7 7h10v10H7z',
    copy: 'M9 9h11v11H9zM5 15H4V4h11v1',
    pause: 'M9 6v12M15 6v12',
    microphone:
      'M12 15a3 3 0 0 0 3-3V6a3 3 0 0 0-6 0v6a3 3 0 0 0 3 3zM5.5 11.5a6.5 6.5 0 0 0 13 0M12 18v3',
    download: 'M12 4v11M7.5 10.5L12 15l4.5-4.5M5 19.5h14',
    zoom: 'M10.5 17a6.5 6.5 0 1 0 0-13 6.5 6.5 0 0 0 0 13zM15.5 15.5L20 20M8 10.5h5M10.5 8v5',
    lock: 'M6 11h12v9H6zM8.5 11V7.5a3.5 3.5 0 0 1 7 0V11',
    verified: 'M12 3l7.5 3v5.5c0 4.5-3 8-7.5 9.5-4.5-1.5-7.5-5-7.5-9.5V6zM8.5 12l2.5 2.5 4.5-5',
    warning: 'M12 4l9.5 16h-19zM12 10v4.5M12 17.3h.01',
    key: 'M8 20a4 4 0 1 0 0-8 4 4 0 0 0 0 8zM11 13l9-9M16.5 7.5l3 3',
    pin: 'M8 3.5h8M9.5 3.5v6L6 14.5h12l-3.5-5v-6M12 14.5V21',
    mention:
      'M16 12a4 4 0 1 0-8 0 4 4 0 0 0 8 0zM16 8v5a2.75 2.75 0 0 0 5.5 0v-1a9.5 9.5 0 1 0-3.8 7.6',
    bell: 'M4.5 17h15l-1.5-3v-4a6 6 0 0 0-12 0v4zM10 20.5h4',
    muted: 'M4.5 17h15l-1.5-3v-4a6 6 0 0 0-12 0v4zM10 20.5h4M3 3l18 18',
    paused: 'M9 6v12M15 6v12',
    reply: 'M10 5l-7 6.5 7 6.5M3 11.5h10a8 8 0 0 1 8 8',
    trash: 'M4.5 7h15M9.5 7V4h5v3M6.5 7l1 13h9l1-13M10 11v5.5M14 11v5.5',
    flag: 'M5.5 21V4M5.5 4.5H19l-2.5 4.5 2.5 4.5H5.5',
    smile: 'M12 21a9 9 0 1 0 0-18 9 9 0 0 0 0 18zM8.3 14a4.3 4.3 0 0 0 7.4 0M9 9.5v.5M15 9.5v.5',
    search: 'M10.5 17a6.5 6.5 0 1 0 0-13 6.5 6.5 0 0 0 0 13zM15.5 15.5L20 20',
    archive: 'M3.5 5h17v4h-17zM5 9v10h14V9M10 13h4',
    unread: 'M13 5H4v15l4-4h12v-5M18.5 8a2.5 2.5 0 1 0 0-5 2.5 2.5 0 0 0 0 5z',
    keyboard: 'M3 6h18v12H3zM7 10h.01M10.3 10h.01M13.7 10h.01M17 10h.01M8 14.5h8',
    list: 'M9 7h11M9 12h11M9 17h11M4.5 7h.01M4.5 12h.01M4.5 17h.01',
    previous: 'M5 15l7-7 7 7',
    next: 'M5 9l7 7 7-7',
    unlocked: 'M6 11h12v9H6zM8.5 11V7.5a3.5 3.5 0 0 1 6.8-1.2',
    down: 'M12 5v14M6 13l6 6 6-6',
    queued: 'M12 21a9 9 0 1 0 0-18 9 9 0 0 0 0 18zM12 7v5l3 2',
    thread: 'M4 5h16v11h-9l-4 4v-4H4zM8 9h8M8 12.5h5',
    sending: 'M12 20V5M6 11l6-6 6 6',
    sent: 'M6 12.5l4 4 8-9',
    delivered: 'M2.5 12.5l4 4 8-9M11.5 16.5l8-9',
    read: 'M2.5 12.5l4 4 8-9M11.5 16.5l8-9',
    failed: 'M12 21a9 9 0 1 0 0-18 9 9 0 0 0 0 18zM12 7.5v5.5M12 16.5h.01',
  }
  export type Name = keyof typeof PATHS
  /**
   * The icons that point in the direction of writing, and so are mirrored in right-to-left
   * languages.
   */
  const DIRECTIONAL: Name[] = ['back', 'send', 'reply', 'forward']
</script>

<script lang="ts">
  const { name, size = 20 }: { name: Name; size?: number } = $props()
</script>

<svg
  class:directional={DIRECTIONAL.includes(name)}
  width={size}
  height={size}
  viewBox="0 0 24 24"
  aria-hidden="true"
>
  <path d={PATHS[name]} />
</svg>

<style>
  .directional:dir(rtl) {
    scale: -1 1;
  }
</style>
