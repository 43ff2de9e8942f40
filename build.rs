//! Chooses how the program is linked.

use std::env::var;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let is = |name, value| var(name).is_ok_and(|it| it == value);
    // The tests start the unoptimized program thousands of times, and relocating it took most of each start. Other
    // builds stay position-independent. The profile `try` is unoptimized too, but serves users, and has no debug
    // assertions.
    if var("CARGO_CFG_DEBUG_ASSERTIONS").is_ok() && is("PROFILE", "debug") && is("CARGO_CFG_TARGET_ENV", "gnu") {
        println!("cargo::rustc-link-arg=-no-pie");
    }
    // Each of these can name another linker, and not all linkers read scripts. The trained build has its own order.
    let is_plain = ["CARGO_ENCODED_RUSTFLAGS", "RUSTC_LINKER", "LD_PRELOAD"]
        .iter()
        .all(|name| var(name).unwrap_or_default().is_empty());
    if is_plain && is("PROFILE", "release") && is("TARGET", "x86_64-unknown-linux-gnu") {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/packaging/hot-code.ld");
        println!("cargo::rerun-if-changed={script}");
        println!("cargo::rustc-link-arg-bins=-T{script}");
    }
}
