// Starts the encryption module (clients/wasm) in the way that the runtime allows.
//
// `#e2ee` resolves to browser.js, node.js or none.js. These files are published unprocessed,
// because an application's bundler must see the `new URL(…, import.meta.url)` expressions in them
// to copy the module's two files.

/** A channel to a running host (clients/wasm/host.js). */
export interface Port {
  post(request: unknown): void
  /** Sets whether the host keeps a Node.js process alive. */
  setBusy(isBusy: boolean): void
  close(): void
}

/** Whether this runtime could run the module at all. */
export const isSupported: boolean

/**
 * Compiles the WebAssembly module and starts a host that runs it.
 *
 * If a content security policy forbids that, the promise rejects with an error whose `directive`
 * field names the directive that the policy lacks.
 */
export function start(
  onReply: (reply: unknown) => void,
  onFailure: (error: unknown) => void,
): Promise<{ port: Port; compiled: WebAssembly.Module }>
