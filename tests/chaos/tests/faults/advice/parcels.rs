//! Advice about parcels.

use super::operator::{HEALTH, Operator};

#[test]
#[ignore = "long: restarts brokers, and waits for probes"]
fn parcels_get_their_bucket() {
    let mut operator = Operator::prepare(3);
    (1..=3).for_each(|id| operator.set(id, &format!("node.rack=rack-{id}")));
    let mut operator = operator.started();
    operator.create_on("clicks", "1,2,3");
    operator.ok("topic alter clicks -c flowstone.replication=bucket");
    let (bucket, other) = (operator.path("bucket"), operator.path("other"));
    let [in_bucket, in_other] = [&bucket, &other].map(|folder| format!("parcels.url={}", folder.display()));
    operator.is_told(HEALTH, "give the broker the section");
    (1..=3).for_each(|id| operator.restart(id, &in_bucket));
    operator.is_mended();

    let _load = operator.spawn("bench produce --topic clicks --size 100000 --rate 20 --records 100000");
    operator.is_told(HEALTH, "check the bucket and its keys");
    operator.sees(HEALTH, "or correct `parcels.url`");
    std::fs::create_dir(&bucket).expect("a folder");
    operator.is_mended();

    std::fs::create_dir(&other).expect("a folder");
    operator.restart(3, &in_other);
    operator.is_told(HEALTH, "check that both brokers have the same");
    operator.restart(3, &in_bucket);
    operator.is_mended();
}
