//! Generates the gRPC types from `proto/` with `protox`, so that no `protoc` is needed.

use std::path::PathBuf;

use prost::Message;
use protox::prost_reflect::prost_types::FileDescriptorSet;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=proto");
    let public = [
        "flowstone/v1/error.proto",
        "flowstone/v1/log.proto",
        "flowstone/v1/archive.proto",
        "flowstone/v1/deleted.proto",
        "flowstone/v1/admin.proto",
        "flowstone/v1/coordinator.proto",
        "flowstone/v1/groups.proto",
        "flowstone/v1/transactions.proto",
        "flowstone/v1/security.proto",
        "flowstone/v1/mirror.proto",
        "flowstone/v1/keys.proto",
        "flowstone/v1/copies.proto",
        "flowstone/v1/autopilot.proto",
        "flowstone/v1/schemas.proto",
        "flowstone/v1/queues.proto",
        "flowstone/v1/usage.proto",
        "flowstone/v1/spaces.proto",
        "flowstone/v1/rehearsal.proto",
    ];
    let internal = [
        "flowstone/internal/v1/metadata.proto",
        "flowstone/internal/v1/deliveries.proto",
        "flowstone/internal/v1/producers.proto",
        "flowstone/internal/v1/groups.proto",
        "flowstone/internal/v1/transactions.proto",
        "flowstone/internal/v1/schemas.proto",
    ];
    let peer = ["flowstone/peer/v1/peer.proto"];
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    let descriptors = protox::compile(public, ["proto"])?;
    // Server reflection describes only the public services.
    std::fs::write(out.join("flowstone.v1.bin"), descriptors.encode_to_vec())?;
    let peer = protox::compile(peer, ["proto"])?;
    std::fs::write(out.join("calls.rs"), calls(&descriptors, &peer))?;
    let services = cfg!(feature = "grpc");
    // Payloads stay reference-counted on their way between socket and disk.
    let generator = || tonic_prost_build::configure().bytes(".").build_client(services).build_server(services);
    generator().extern_path(".flowstone.v1", "crate::pb").compile_fds(protox::compile(internal, ["proto"])?)?;
    generator().extern_path(".flowstone.v1", "crate::pb").compile_fds(peer)?;
    // Last, because the passes above write the same file for the public services that they import.
    generator().compile_fds(descriptors)?;
    Ok(())
}

/// Returns the part of `src/unary.rs` that follows from the services: the trait `Unary` for the request of each unary
/// call, and the paths of all calls of clients.
fn calls(public: &FileDescriptorSet, peer: &FileDescriptorSet) -> String {
    let rust =
        |name: &str| name.replace(".flowstone.v1.", "crate::pb::").replace(".flowstone.peer.v1.", "crate::peer::");
    let (mut code, mut public_paths) = (String::new(), Vec::new());
    // The second set repeats the public files that it imports.
    for file in public.file.iter().chain(peer.file.iter().filter(|file| file.package() == "flowstone.peer.v1")) {
        for (service, call) in file.service.iter().flat_map(|it| it.method.iter().map(move |call| (it, call))) {
            let path = format!("/{}.{}/{}", file.package(), service.name(), call.name());
            if !call.client_streaming() && !call.server_streaming() {
                let (request, response) = (rust(call.input_type()), rust(call.output_type()));
                code += &format!(
                    "impl Unary for {request} {{ const PATH: &str = {path:?}; type Response = {response}; }}\n"
                );
            }
            if file.package() == "flowstone.v1" {
                public_paths.push(path);
            }
        }
    }
    code + &format!(
        "/// HTTP paths of all calls of package `flowstone.v1`.\npub const PUBLIC_PATHS: &[&str] = &{public_paths:?};\n"
    )
}
