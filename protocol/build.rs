//! Generates the gRPC types from `proto/` with `protox`, so that no `protoc` is needed.

use std::path::PathBuf;

use prost::Message;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=proto");
    let public = [
        "flowstone/v1/error.proto",
        "flowstone/v1/log.proto",
        "flowstone/v1/archive.proto",
        "flowstone/v1/admin.proto",
        "flowstone/v1/coordinator.proto",
        "flowstone/v1/groups.proto",
        "flowstone/v1/transactions.proto",
        "flowstone/v1/security.proto",
        "flowstone/v1/mirror.proto",
        "flowstone/v1/keys.proto",
    ];
    let internal = [
        "flowstone/internal/v1/metadata.proto",
        "flowstone/internal/v1/producers.proto",
        "flowstone/internal/v1/groups.proto",
        "flowstone/internal/v1/transactions.proto",
    ];
    let peer = ["flowstone/peer/v1/peer.proto"];
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    let descriptors = protox::compile(public, ["proto"])?;
    // Server reflection describes only the public services.
    std::fs::write(out.join("flowstone.v1.bin"), descriptors.encode_to_vec())?;
    let services = cfg!(feature = "grpc");
    // Payloads stay reference-counted on their way between socket and disk.
    let generator = || tonic_prost_build::configure().bytes(".").build_client(services).build_server(services);
    generator().compile_fds(descriptors)?;
    generator().compile_fds(protox::compile(internal, ["proto"])?)?;
    generator().extern_path(".flowstone.v1", "crate::pb").compile_fds(protox::compile(peer, ["proto"])?)?;
    Ok(())
}
