// The sign-in links of `synod demo`, which end in `#demo=SECRET`.
//
// A page never takes credentials from its URL. It exchanges the secret for them at its own origin,
// where only the demo's gateway answers (cli/demo/src/gateway.rs). A node does not, so a link
// to any other cluster signs nobody in.

import type { Client } from '@synod/sdk'

const LINK = /^#demo=(\w+)$/
/** Holds the secret of the demo to which the stored messages belong. */
const STORAGE_KEY = 'synod demo link'
/** The demo may have just killed the leader. */
const SIGN_IN_ATTEMPTS = 10
const RETRY_DELAY_MS = 1_000

/** Removes a demo link from the URL. Returns its secret and credentials if this origin is that demo. */
export async function redeemDemoLink<Credentials>(): Promise<
  (Credentials & { secret: string }) | undefined
> {
  // Opening a link in a tab that already shows the page changes only the fragment.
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

/** Signs in with the demo link in the URL, if any. A link that is opened again keeps its device. */
export async function signInWithDemoLink(client: Client, deviceName: string): Promise<void> {
  const link = await redeemDemoLink<{ userId: string; password: string }>()
  if (!link) return
  // An earlier demo on the same port was another cluster, with other messages.
  if (localStorage.getItem(STORAGE_KEY) !== link.secret) await client.signOut()
  localStorage.setItem(STORAGE_KEY, link.secret)
  for (let attempt = 0; attempt < SIGN_IN_ATTEMPTS && client.userId !== link.userId; attempt += 1) {
    await client
      .signIn(link.userId, link.password, deviceName)
      .catch(() => new Promise((resolve) => setTimeout(resolve, RETRY_DELAY_MS)))
  }
}
