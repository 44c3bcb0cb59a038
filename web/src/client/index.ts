// Public API of the client library. Call `Client.open()`, read from its store and subscribe to its
// events. The library has no user interface.

export { Client, type ClientEvent, type ClientOptions } from './client'
export type { LiveEvent } from './core'
export { deriveConversationId, type ConversationId, type Peer } from './ids'
export * from './records'
export { RestError, type Device, type Group, type Role } from './rest'
export { assetPath } from './store'
export type { UserPresence } from './wire'
