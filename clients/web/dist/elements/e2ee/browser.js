// Runs the encryption module in a Web Worker. See index.d.ts.

/** The smallest valid module. It shows whether WebAssembly is allowed, before the real one is fetched. */
const EMPTY_MODULE = [0, 97, 115, 109, 1, 0, 0, 0]
/**
 * How long to wait for a `securitypolicyviolation` event after a load has failed. If the Content
 * Security Policy blocked the load, the browser fires that event in a later task than the failure.
 */
const VIOLATION_DELAY_MS = 50

export const isSupported = typeof WebAssembly !== 'undefined'

export async function start(onReply, onFailure) {
  await WebAssembly.compile(Uint8Array.from(EMPTY_MODULE)).catch((error) => {
    throw blocked("script-src 'wasm-unsafe-eval'", error)
  })
  const binary = new URL('./e2ee.wasm', import.meta.url)
  const compiled = await namingViolation(binary, async () => {
    const response = await fetch(binary)
    if (!response.ok) throw new Error(`${binary} answered with the status ${response.status}`)
    // Unlike `compileStreaming`, this works whatever content type the application's server sends.
    return WebAssembly.compile(await response.arrayBuffer())
  })
  const script = new URL('./e2ee.js', import.meta.url)
  const port = await startWorker(script, onReply, onFailure).catch(() => {
    // Warn that the worker could not be started. Skip the warning on a page that was opened from a
    // file, because such a page cannot start the worker under any content security policy.
    if (globalThis.location?.protocol !== 'file:')
      console.warn(
        'synod: encryption runs in the page, where a large group can freeze it for a moment.',
        `Allow its worker with the directive worker-src ${isSameOrigin(script) ? "'self'" : 'blob:'}.`,
        'If the page has the directive trusted-types, add the name synod to it.',
      )
    return namingViolation(script, () => startInThisThread(script, onReply))
  })
  return { port, compiled }
}

function isSameOrigin(url) {
  return url.origin === globalThis.location?.origin
}

let policy

/**
 * Returns `url` in a form from which a worker can be started. If the page enforces Trusted Types,
 * the browser accepts only a URL that one of the page's policies has created.
 */
function trusted(url) {
  try {
    policy ??= globalThis.trustedTypes?.createPolicy('synod', { createScriptURL: (own) => own })
  } catch {
    // The page does not allow a policy with the name `synod`. Continue with the plain URL, because
    // the page may have a default policy.
  }
  return policy?.createScriptURL(String(url)) ?? url
}

function startWorker(script, onReply, onFailure) {
  return new Promise((resolve, reject) => {
    // A worker's script must have the page's origin, but it may import a script from another
    // origin. So if `script` is from another origin, start the worker from a blob that only imports
    // `script`.
    const importer = new Blob([`import ${JSON.stringify(script)}`], { type: 'text/javascript' })
    const url = isSameOrigin(script) ? script : URL.createObjectURL(importer)
    const worker = new Worker(trusted(url), { type: 'module', name: 'synod-e2ee' })
    worker.onerror = reject
    worker.onmessage = () => {
      if (url !== script) URL.revokeObjectURL(url)
      worker.onmessage = ({ data }) => onReply(data)
      worker.onerror = worker.onmessageerror = onFailure
      resolve({
        post: (request) => worker.postMessage(request),
        setBusy() {},
        close: () => worker.terminate(),
      })
    }
  })
}

async function startInThisThread(script, onReply) {
  const { createHost } = await import(/* @vite-ignore */ /* webpackIgnore: true */ script.href)
  const answer = createHost()
  return {
    // Each request is a task of its own, so that the page can paint between them.
    post(request) {
      const { port1, port2 } = new MessageChannel()
      port1.onmessage = () =>
        void answer(request)
          .then(onReply)
          .finally(() => port1.close())
      port2.postMessage(null)
    },
    setBusy() {},
    close() {},
  }
}

/**
 * Runs `load`. If it fails because the page's Content Security Policy blocks `url`, the thrown
 * error names the directive that blocked it.
 */
async function namingViolation(url, load) {
  let directive
  const listener = ({ blockedURI, effectiveDirective, disposition }) => {
    if (disposition === 'enforce' && url.href.startsWith(blockedURI)) directive = effectiveDirective
  }
  globalThis.addEventListener?.('securitypolicyviolation', listener)
  try {
    return await load()
  } catch (error) {
    await new Promise((resolve) => setTimeout(resolve, VIOLATION_DELAY_MS))
    throw directive ? blocked(`${directive.replace('-elem', '')} ${url.origin}`, error) : error
  } finally {
    globalThis.removeEventListener?.('securitypolicyviolation', listener)
  }
}

function blocked(directive, cause) {
  return Object.assign(new Error(`blocked by ${directive}`, { cause }), { directive })
}
