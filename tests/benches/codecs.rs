//! Measures the speed of each compression codec on the records of one batch. The records resemble lines of a log file,
//! so that they compress like real text.

// criterion's macros make undocumented items.
#![allow(missing_docs, reason = "criterion's macros make public items")]

use std::hint::black_box;

use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use flowstone_protocol::compression::Compression;
use flowstone_basics::random::Random;

fn lines(bytes: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(bytes + 128);
    let mut random = Random::default();
    while out.len() < bytes {
        let bits = random.bits();
        let line = format!(
            "2026-07-{:02}T10:{:02}:{:02}Z INFO request id={:016x} path=/v1/orders/{} status=200 took_us={}\n",
            bits % 28 + 1,
            bits >> 8 & 31,
            bits >> 16 & 31,
            bits,
            bits >> 24 & 0xffff,
            bits >> 40 & 0xfff,
        );
        out.extend_from_slice(line.as_bytes());
    }
    out.truncate(bytes);
    out
}

fn codecs(criterion: &mut Criterion) {
    for bytes in [16 << 10, 256 << 10] {
        let input = lines(bytes);
        for codec in Compression::ALL {
            let mut compressed = Vec::new();
            codec.compress(None, &input, &mut compressed).expect("writing to a vector cannot fail");
            let mut group = criterion.benchmark_group(format!("{codec}, {} KiB", bytes >> 10));
            group.throughput(Throughput::Bytes(bytes as u64));
            let percent = 100 * compressed.len() / bytes;
            group.bench_function(format!("compress to {percent} %"), |bencher| {
                bencher.iter(|| {
                    let mut out = Vec::new();
                    codec.compress(None, black_box(&input), &mut out).map(|()| out)
                });
            });
            group.bench_function("decompress", |bencher| {
                bencher.iter(|| codec.decompress(black_box(&compressed), 1 << 20));
            });
            group.finish();
        }
    }
}

criterion_group!(benches, codecs);
criterion_main!(benches);
