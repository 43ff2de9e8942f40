//! Generates the messages of `proto/` with `protox`, so that no `protoc` is needed. `api` generates the services.

use std::fs;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=proto");
    for package in ["internal/v1", "peer/v1", "v1"] {
        let files = fs::read_dir(format!("proto/flowstone/{package}"))?.map(|file| file.map(|file| file.path()));
        let mut files = files.collect::<Result<Vec<_>, _>>()?;
        files.sort();
        let mut generator = prost_build::Config::new();
        // Payloads stay reference-counted on their way between socket and disk.
        generator.bytes(["."]);
        if package != "v1" {
            generator.extern_path(".flowstone.v1", "crate::pb");
        }
        generator.compile_fds(protox::compile(files, ["proto"])?)?;
    }
    Ok(())
}
