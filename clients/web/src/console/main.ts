// Entry point of the operator's console.

import { mount } from 'svelte'
import { redeemDemoLink } from '../demo'
import App from './App.svelte'
import { t } from './text'
import '../ui/page.css'
import './console.css'

await t.useBrowserLanguage()
Object.assign(document.documentElement, t.locale)
const link = await redeemDemoLink<{ token?: string }>()
mount(App, { target: document.getElementById('app')!, props: { demoToken: link?.token } })
