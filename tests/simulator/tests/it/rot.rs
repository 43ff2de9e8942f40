//! Tests that damage which no reader comes across is repaired, and that this finds the injected bug about it.

use std::time::Duration;

use flowstone_simulator::{Plan, World, seeds};

/// Flips a bit in the active segment of each replica in turn. Nobody reads, and no segment fills up.
fn bits_flip_in_active_segments(seed: u64) -> Option<String> {
    let mut world = World::new(Plan { readers: 0, segment_bytes: 64 << 20, ..Plan::calm(seed) });
    for broker in 0..3 {
        world.wait_for_acknowledgements(30);
        assert!(world.flip_a_bit_in_the_active_segment(broker, 0), "broker {broker} has no committed batch there");
        // The simulated brokers scan their logs every three seconds.
        world.run_for(Duration::from_secs(6));
        if !world.replicas_are_equal(0) {
            return Some(format!("the replica of broker {broker} still differs"));
        }
    }
    world.finish().broken
}

#[test]
fn flipped_bits_in_the_active_segments_of_all_replicas_lose_nothing() {
    for seed in seeds(10) {
        assert_eq!(bits_flip_in_active_segments(seed), None, "seed {seed}");
    }
}

#[cfg(any(debug_assertions, feature = "injected_bugs"))]
#[test]
fn scan_that_leaves_out_the_active_segment_is_found() {
    use flowstone_storage::injected_bugs::{Bug, inject};

    inject(Some(Bug::ScrubOnlySealed));
    let found = bits_flip_in_active_segments(0);
    inject(None);
    assert!(found.as_ref().is_some_and(|found| found.contains("still differs")), "{found:?}");
}
