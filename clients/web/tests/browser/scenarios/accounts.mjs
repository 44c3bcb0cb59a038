// Registering, signing in and out, and suspension.

import assert from 'node:assert/strict'
import { inspect } from '../support/browser.mjs'
import {
  cluster,
  join,
  newDevice,
  onCleanup,
  passwordOf,
  proxy,
  scenario,
  until,
  visit,
} from '../support/harness.mjs'

scenario('the form registers a user only while registration is open', async () => {
  const { page } = await visit('newcomer')
  await page.getByRole('button', { name: 'Create an account' }).click()
  await page.getByLabel('Name').fill('newcomer ') // Phone keyboards add the space.
  await page.getByLabel('Password').fill(passwordOf('newcomer'))
  const submit = page.getByRole('button', { name: 'Create account' })
  await submit.click()
  await page.getByText('Registration is closed').waitFor()
  await inspect(page, 'registration')
  await cluster.synod('settings', 'set', 'open_registration=true')
  onCleanup(() => cluster.synod('settings', 'set', 'open_registration=false'))
  const body = JSON.stringify({ userId: 'early-bird', password: passwordOf('early-bird') })
  const register = () =>
    fetch(new URL('/v1/users', proxy.url), {
      method: 'POST',
      headers: { 'content-type': 'application/json' },
      body,
    })
  await until('the node has the new setting', async () => (await register()).ok)
  await submit.click()
  await page.getByRole('heading', { name: 'Hello, newcomer' }).waitFor()
})

scenario('remote sign-out ends a session, and local sign-out erases its data', async () => {
  const rex = await join('rex')
  const other = await newDevice(rex)
  await rex.page.getByRole('button', { name: 'Settings' }).click()
  await rex.page.getByRole('button', { name: 'Your devices' }).click()
  const signOutOther = rex.page.getByRole('button', { name: /^Sign out Chrome/ })
  await signOutOther.waitFor()
  await inspect(rex.page, 'settings')
  await signOutOther.click()
  await other.page.getByRole('heading', { name: 'Sign in to Synod' }).waitFor()
  await other.page.getByText('You were signed out').waitFor()
  assert.equal(await other.page.getByLabel('Name').inputValue(), 'rex')
  await inspect(other.page, 'sign-in')
  await rex.page.getByRole('button', { name: 'Back', exact: true }).click()
  await rex.page.getByRole('button', { name: 'Sign out of this browser' }).click()
  await rex.page.getByRole('button', { name: 'Sign out', exact: true }).click()
  await rex.page.getByRole('heading', { name: 'Sign in to Synod' }).waitFor()
  await until(
    'no name is kept',
    async () => (await rex.page.getByLabel('Name').inputValue()) === '',
  )
})

scenario('a suspension is shown in an open page and when signing in', async () => {
  const [sid, { page }] = await Promise.all([join('sid'), visit('sid')])
  await until('the page is connected', () => proxy.connections === 1)
  await cluster.backend.suspendUser('sid')
  await sid.page.getByRole('alert').getByText('This account is suspended').waitFor()
  await page.getByLabel('Name').fill('sid')
  await page.getByLabel('Password').fill(passwordOf('sid'))
  await page.getByRole('button', { name: 'Sign in' }).click()
  await page.getByText('This account is suspended').waitFor()
})
