# shellcheck shell=bash disable=SC2154
# The parts of `.ci/run --release` for other platforms. They use its functions, and its $target and $program.

cargo_for=tests/platforms/cargo-for

# Fails, after a line SKIPPED, if a tool for the platform is missing.
has_tools() {
    "$cargo_for" "$1" && return
    (($? == 77)) || exit 1
    return 1
}

part_arm() {
    has_tools arm || return 0
    step "build for Arm" "$cargo_for" arm build --workspace --bin flowstone
    local folder=$target/platforms/arm
    printf '#!/bin/bash\nexec %q %q "$@"\n' "$PWD/tests/platforms/on-arm" "$target/aarch64-unknown-linux-gnu/debug/flowstone" |
        install -D /dev/stdin "$folder/flowstone"
    step "quick start on Arm" env PATH="$folder:$PATH" .ci/quick-start README.md
    step "quick start on ARMv8.0" env PATH="$folder:$PATH" QEMU_CPU=cortex-a72 .ci/quick-start README.md
    choose_program
    step "cluster of both architectures" tests/platforms/mixed-cluster "$program" "$folder/flowstone"
    # Calls are slow under QEMU. Without inlining, single model tests take many minutes.
    step "tests on Arm" "$cargo_for" arm test --no-fail-fast --tests -p flowstone-protocol -p flowstone-storage \
        --config=profile.dev.package.{flowstone-{protocol,storage,random},crc-fast,crc32fast}.opt-level=2
}

part_portable() {
    local portable=(env FLOWSTONE_PORTABLE=1) page
    step "build with the portable ways" "${portable[@]}" cargo build --workspace --bin flowstone
    for page in README.md docs/start/quickstart.md; do
        # With the limit on open files that a shell has on macOS.
        step "portable quick start of $page" env PATH="$target/debug:$PATH" prlimit --nofile=256: .ci/quick-start "$page"
    done
    # A test that passes may say that it has skipped something.
    step "portable tests" "${portable[@]}" cargo test --no-fail-fast --tests \
        -p flowstone-platform -p flowstone-storage -p flowstone-broker-net -p flowstone-broker -- --test-threads 8 --show-output
}

part_macos() {
    has_tools macos || return 0
    step "build for macOS" "$cargo_for" macos build --workspace --bin flowstone
}

part_windows() {
    has_tools windows || return 0
    local manifest=tests/platforms/windows/Cargo.toml
    # The same versions of the libraries as in the program.
    cp Cargo.lock tests/platforms/windows
    cargo metadata --manifest-path $manifest --format-version 1 >/dev/null
    step "build for Windows" "$cargo_for" windows build --manifest-path $manifest --target-dir "$target"
    step "refusal of a broker for Windows" broker_is_refused
    if command -v wine >/dev/null; then
        choose_program
        step "programs under Wine" tests/platforms/under-wine "$program" "$target/x86_64-pc-windows-gnu/debug"
    else
        echo "SKIPPED: no Wine, so the programs for Windows do not run"
    fi
}

broker_is_refused() {
    local output
    output=$("$cargo_for" windows build --quiet --workspace --bin flowstone 2>&1) && return 1
    echo "$output"
    [[ $output == *WSL*container* && $output != *'error['* ]]
}
