// The parts of the app that are loaded lazily, because the first screen (the conversation list)
// does not need them.
//
// The service worker stores them after the first visit, so they also open offline.

import { LazyModule } from './common/lazy-module.svelte'

/**
 * The parser of formatting and links. Until it has loaded, previews show a message's text as it was
 * typed.
 */
export const markup = new LazyModule(() => import('./message/markup'))

export const conversationView = new LazyModule(async () => {
  const [view] = await Promise.all([
    import('./conversation/ConversationView.svelte'),
    markup.load(),
  ])
  return view
})

/** All dialogs and menus. */
export const dialogs = new LazyModule(() => import('./dialogs'))

export const viewer = new LazyModule(() => import('./media/Viewer.svelte'))

export const emojiData = new LazyModule(async () =>
  (await import('./emoji/database')).openEmojiData(),
)

/**
 * Fetches the modules that nearly every visit needs, so that they have loaded by the time that the
 * user clicks.
 */
export function preloadModules(): void {
  void conversationView.load()
  void dialogs.load()
}
