//! Random bytes for keys, salts and nonces.

/// Returns bytes from the cryptographic random generator.
pub fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    aws_lc_rs::rand::fill(&mut bytes).expect("the operating system provides random bytes");
    bytes
}
