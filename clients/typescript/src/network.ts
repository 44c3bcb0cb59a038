// The networking functions that the package needs from its runtime. The import `#network` resolves
// to the implementation for browsers or to the one for Node.js.

export interface Network {
  fetch(url: string, init: RequestInit): Promise<Response>
  openWebSocket(url: string): WebSocket
  /** Closes every socket, so that none keeps the process alive. */
  close(): void
}
