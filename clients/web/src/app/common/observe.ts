// Makes an observable of the SDK reactive.

import { createSubscriber } from 'svelte/reactivity'
import type { Observable } from '@synod/sdk'

/** Returns a reactive getter of the snapshot. It is subscribed only while an effect reads it. */
export function observe<T>({ subscribe, getSnapshot }: Observable<T>): () => T {
  const track = createSubscriber((update) => subscribe(update))
  return () => {
    track()
    return getSnapshot()
  }
}
