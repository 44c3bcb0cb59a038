// Handles the sign-in links of `synod demo`, which end in `#demo=SECRET`.
//
// A page never takes credentials from its URL. It exchanges the secret for credentials with a
// request to its own origin. Only the demo's gateway answers that request
// (cli/demo/src/gateway.rs). A node does not, so such a link to any other cluster signs nobody in.

import type { Client } from '@synod/sdk'

const LINK = /^#demo=(\w+)$/
/**
 * The `localStorage` key of the secret that identifies the demo run to which the stored messages
 * belong.
 */
const STORAGE_KEY = 'synod demo link'
/**
 * The number of attempts to sign in. Retries are needed because the demo may have just killed the
 * Raft leader.
 */
const SIGN_IN_ATTEMPTS = 10
const RETRY_DELAY_MS = 1_000

/**
 * Removes a demo link from the URL, and exchanges its secret for credentials. Returns both, or
 * undefined if this origin is not the demo that made the link.
 */
export async function redeemDemoLink<Credentials>(): Promise<
  (Credentials & { secret: string }) | undefined
> {
  // If a link is opened in a tab that already shows the page, only the fragment changes and the
  // page does not load again. So reload it.
  addEventListener('hashchange', () => {
    if (LINK.test(location.hash)) location.reload()
  })
  const secret = LINK.exec(location.hash)?.[1]
  if (!secret) return undefined
  history.replaceState(null, '', location.pathname)
  try {
    const response = await fetch(`/demo/credentials?secret=${secret}`, { redirect: 'error' })
    return response.ok ? { ...(await response.json()), secret } : undefined
  } catch {
    return undefined
  }
}

/**
 * Signs in with the demo link in the URL, if there is one. If the same link is opened again, the
 * existing session and its device are kept.
 */
export async function signInWithDemoLink(client: Client, deviceName: string): Promise<void> {
  const link = await redeemDemoLink<{ userId: string; password: string }>()
  if (!link) return
  // The stored messages may be from an earlier demo on the same port. That was a different cluster,
  // so sign out first.
  if (localStorage.getItem(STORAGE_KEY) !== link.secret) await client.signOut()
  localStorage.setItem(STORAGE_KEY, link.secret)
  for (let attempt = 0; attempt < SIGN_IN_ATTEMPTS && client.userId !== link.userId; attempt += 1) {
    await client
      .signIn(link.userId, link.password, deviceName)
      .catch(() => new Promise((resolve) => setTimeout(resolve, RETRY_DELAY_MS)))
  }
}
