// Makes an observable of the SDK reactive.

import { createSubscriber } from 'svelte/reactivity'
import type { Observable } from '@synod/sdk'

/**
 * Returns a reactive getter of an observable's snapshot. The observable is subscribed to only while
 * an effect reads the getter.
 */
export function observe<T>({ subscribe, getSnapshot }: Observable<T>): () => T {
  const track = createSubscriber((update) => subscribe(update))
  return () => {
    track()
    return getSnapshot()
  }
}
