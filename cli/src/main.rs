//! The `synod` binary: chooses the allocator and calls the library.

/// Sessions, entries and rows are many small allocations that one thread makes and another frees.
/// The system allocator spent an eighth of a loaded node's CPU on them.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    synod::run()
}
