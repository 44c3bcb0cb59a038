//! Generates the client and server of the peer service. Its messages are types of `proto`.

#[cfg(feature = "server")]
fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=../proto/schema");
    let files = protox::compile(["peer_service.proto"], ["../proto/schema"])?;
    tonic_prost_build::configure()
        .build_transport(false)
        .extern_path(".synod.peer.v1", "::proto::peer")
        .compile_fds(files)?;
    Ok(())
}

#[cfg(not(feature = "server"))]
fn main() {}
