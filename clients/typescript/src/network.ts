// What the package needs from its runtime. `#network` resolves to one of the two implementations.

export interface Network {
  fetch(url: string, init: RequestInit): Promise<Response>
  openWebSocket(url: string): WebSocket
  /** Closes every socket, so that none keeps the process alive. */
  close(): void
}
