// Entry point of the package @synod/elements. Importing it defines the elements.

import '../../ui/page.css'
import './element.css'
import { ChatElement, ConversationElement } from './element.svelte'

import { useBrowserLanguage } from './texts.svelte'

export { setTexts } from './texts.svelte'

if (globalThis.customElements && !customElements.get('synod-chat')) {
  useBrowserLanguage()
  customElements.define('synod-chat', ChatElement)
  customElements.define('synod-conversation', ConversationElement)
}
