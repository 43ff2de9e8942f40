//! Generates the services of `../proto`. Their messages are those of `flowstone-protocol`.

use std::path::PathBuf;
use std::{env, fs};

use prost::Message;
use protox::prost_reflect::prost_types::FileDescriptorSet;

/// The modules with the messages of the two packages that have services.
const PUBLIC: &str = "::flowstone_protocol::pb";
const PEER: &str = "::flowstone_protocol::peer";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=../proto");
    let out = PathBuf::from(env::var("OUT_DIR")?);
    let (public, peer) = (package("v1")?, package("peer/v1")?);
    fs::write(out.join("flowstone.v1.bin"), public.encode_to_vec())?;
    fs::write(out.join("calls.rs"), calls(&public, &peer))?;
    let generator =
        || tonic_prost_build::configure().extern_path(".flowstone.v1", PUBLIC).extern_path(".flowstone.peer.v1", PEER);
    generator().compile_fds(peer)?;
    // Last, because the pass above writes the same file for the public services that it imports.
    generator().compile_fds(public)?;
    Ok(())
}

/// Parses the files in `folder` of `../proto/flowstone`, and those that they import.
fn package(folder: &str) -> Result<FileDescriptorSet, Box<dyn std::error::Error>> {
    let files = fs::read_dir(format!("../proto/flowstone/{folder}"))?.map(|file| file.map(|file| file.path()));
    let mut files = files.collect::<Result<Vec<_>, _>>()?;
    files.sort();
    Ok(protox::compile(files, ["../proto"])?)
}

/// Returns the part of `src/unary.rs` that follows from the services: the trait `Unary` for the request of each unary
/// call, and the paths of all calls of clients.
fn calls(public: &FileDescriptorSet, peer: &FileDescriptorSet) -> String {
    let rust =
        |name: &str| name.replace(".flowstone.v1", PUBLIC).replace(".flowstone.peer.v1", PEER).replace('.', "::");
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
