// A part of the app that is fetched when it is first needed. `lazy-modules.ts` lists them.

export class LazyModule<Module> {
  /** Undefined until it has loaded. */
  module = $state.raw<Module>()
  #loading: Promise<Module | undefined> | undefined

  constructor(private readonly fetchModule: () => Promise<Module>) {}

  /** Resolves with undefined if the module cannot be fetched. The next call then tries again. */
  load(): Promise<Module | undefined> {
    return (this.#loading ??= this.fetchModule().then(
      (module) => (this.module = module),
      () => (this.#loading = undefined),
    ))
  }
}
