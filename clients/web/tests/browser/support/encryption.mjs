// Helpers that inspect what the cluster stores for encrypted conversations. A `user` argument is
// any object with a `name`.

import { cluster, until } from './harness.mjs'

/** Counts the key packages of the user `name`, as `user` sees them. */
export async function keyPackageCount(user, name) {
  const { keyPackages } = await cluster.backend
    .asUser(user.name)
    .request('get', '/v1/users/{user}/key-packages', { path: { user: name } })
  return keyPackages.length
}

/** Waits until `user` and the user `name` can be added to an encrypted conversation. */
export function waitForKeyPackages(user, name) {
  return until(
    'both have published key packages',
    async () =>
      (await keyPackageCount(user, name)) > 0 && (await keyPackageCount(user, user.name)) > 0,
  )
}

/** Returns the cluster's history of a person's direct conversation, as JSON text. */
export async function stored(person, name) {
  const headers = { authorization: `Bearer ${await person.accessToken()}` }
  const response = await fetch(new URL(`/messages/${name}?limit=100`, person.url), { headers })
  if (!response.ok) throw new Error(`the history request failed with status ${response.status}`)
  return response.text()
}
