// Entry point: opens the store and renders the app without waiting for the network.

import { mount } from 'svelte'
import { createClient } from '@synod/sdk'
import { signInWithDemoLink } from '../demo'
import App from './App.svelte'
import { t } from './i18n'
import { conversationView } from './lazy-modules'
import { createPageChat } from './page'
import '../ui/page.css'

const language = t
  .useBrowserLanguage()
  .then(() => Object.assign(document.documentElement, t.locale))
const target = document.getElementById('app')!
try {
  const client = await createClient({ url: location.origin })
  await language
  await signInWithDemoLink(client, t('signIn.demoDevice'))
  const chat = createPageChat(client)
  // If the URL links to a conversation, load its view before mounting, so that the user does not
  // first see an empty pane.
  await Promise.all([chat.inbox.ready, chat.me && chat.current.selected && conversationView.load()])
  mount(App, { target, props: { chat } })
} catch (error) {
  console.error('synod: cannot start the app', error)
  target.textContent = t('app.noStorage')
}

// If registration fails, the next page load retries it.
if (import.meta.env.PROD && 'serviceWorker' in navigator)
  navigator.serviceWorker.register('/sw.js').catch(() => {})
