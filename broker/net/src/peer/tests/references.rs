//! Tests of references into parcels.

use bytes::Buf;
use flowstone_parcels::{ParcelId, Reference};
use prost::Message;

use super::super::fuzz_targets::{OneParcel, peer_frames, read_frames};
use super::super::wire;
use super::*;

/// Returns an `Append` with these batches, beginning at index 1.
fn append_of(group: u64, batches: &[&Bytes]) -> GroupMessage {
    let mut message = append(group, &vec![0; batches.len()]);
    let PeerBody::Append { entries, .. } = &mut message.message.body else { unreachable!() };
    for (entry, batch) in entries.iter_mut().zip(batches) {
        entry.body = EntryBody::Batch(Bytes::clone(batch));
    }
    message
}

/// Gives `node` a parcel, and returns the parcel's two batches.
fn load(node: &Node) -> [Bytes; 2] {
    let parcel = OneParcel::new();
    node.network.set_parcels(Arc::new(parcel.clone()));
    [parcel.0.slice(..parcel.0.len() / 2), parcel.0.slice(parcel.0.len() / 2..)]
}

/// Sends `messages`, and returns them as they arrive, with the bytes that the link has carried.
async fn carry(from: &Node, to: &mut Node, messages: &[GroupMessage]) -> (Vec<GroupMessage>, u64) {
    let before = to.network.figures().bytes_received;
    from.send(to, messages.to_vec());
    let arrived = to.delivered(messages.len()).await.remove(&from.broker()).expect("from the sender");
    (arrived, to.network.figures().bytes_received - before)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batches_of_a_loaded_parcel_do_not_cross_the_link() {
    let [one, two] = &mut cluster(2, config()).await[..] else { unreachable!() };
    // The link is open before the brokers have parcels.
    carry(one, two, &[append(1, &[10])]).await;
    let ([first, second], _) = (load(one), load(two));
    let equal = Bytes::copy_from_slice(&first);
    // A shard writes the first frame itself, and leaves the second to the link's task.
    for copies in [1, 10] {
        let sent = [append_of(2, &[&second, &equal, &first]), append(3, &[100]), append_of(4, &vec![&first; copies])];
        let (arrived, bytes) = carry(one, two, &sent).await;
        assert_eq!(format!("{arrived:?}"), format!("{sent:?}"));
        assert!((3_000..4_500).contains(&bytes), "{bytes} bytes: only the copy, which is in no parcel, should cross");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn append_whose_parcel_is_gone_becomes_an_empty_one_behind_it() {
    let [one, two] = &mut cluster(2, config()).await[..] else { unreachable!() };
    let [first, _] = load(one);
    let plain = batch(1, 100);
    let empty = PeerBody::Append {
        previous_index: RaftIndex::new(3),
        previous_term: Term::new(5),
        commit: RaftIndex::new(2),
        flush_first: false,
        entries: Vec::new(),
    };
    let (arrived, _) = carry(one, two, &[append_of(2, &[&plain, &first, &plain]), append(3, &[100])]).await;
    assert_eq!(format!("{arrived:?}"), format!("{:?}", [message(2, empty), append(3, &[100])]));
    assert_eq!(two.network.figures().refused, 0);
}

fn referring(Reference { parcel, section, position, length }: Reference) -> pb::Entry {
    let (parcel_high, parcel_low) = ((parcel.get() >> 64) as u64, parcel.get() as u64);
    let reference = Some(pb::ParcelReference { parcel_high, parcel_low, section, position, length });
    pb::Entry { index: 1, term: 1, reference, ..Default::default() }
}

fn generated(entries: Vec<pb::Entry>) -> pb::GroupMessage {
    let body = pb::group_message::Body::Append(pb::Append { entries, ..Default::default() });
    pb::GroupMessage { body: Some(body), ..Default::default() }
}

/// Reads a frame with one message, which is made of the fields of all `parts`. Returns the message's number of entries.
fn read(parts: &[pb::GroupMessage]) -> Result<usize, String> {
    const KEY_OF_MESSAGES: u8 = 2 << 3 | 2;
    let fields: Vec<u8> = parts.iter().flat_map(Message::encode_to_vec).collect();
    let mut content = vec![KEY_OF_MESSAGES];
    prost::encode_length_delimiter(fields.len(), &mut content).expect("a vector grows");
    content.extend(fields);
    let frame = [&[0][..], &(content.len() as u32).to_be_bytes(), &content].concat();
    peer_frames(&frame);
    read_frames(&frame, usize::MAX).remove(0).map(|messages| wire::items_of(&messages[0]) - 1)
}

#[test]
fn reference_gives_a_whole_batch_or_no_entry() {
    let length = OneParcel::new().0.len() as u32 / 2;
    let good = Reference { parcel: OneParcel::ID, section: 0, position: length, length };
    let one = |reference| vec![generated(vec![referring(reference)])];
    let vote =
        pb::GroupMessage { body: Some(pb::group_message::Body::Vote(pb::Vote::default())), ..Default::default() };
    let rows = [
        (one(good), Ok(1)),
        (one(Reference { parcel: ParcelId::new(9), ..good }), Ok(0)),
        (one(Reference { position: u32::MAX, ..good }), Ok(0)),
        (vec![generated(vec![referring(good), referring(Reference { section: 1, ..good })])], Ok(0)),
        (one(Reference { position: 1, ..good }), Err("no batch")),
        (one(Reference { length: 0, ..good }), Err("no batch")),
        (vec![generated(vec![referring(good); 400])], Err("more bytes than a message may have")),
        (vec![generated(vec![pb::Entry { data: batch(1, 100), ..referring(good) }])], Err("and data or")),
        (vec![generated(vec![pb::Entry { control_type: 1, ..referring(good) }])], Err("or a control type")),
        ([one(good), one(good)].concat(), Err("belongs to no entry")),
        ([one(good), vec![generated(Vec::new())]].concat(), Err("belongs to no entry")),
        ([one(good), vec![vote]].concat(), Err("belongs to no entry")),
    ];
    for (row, (parts, wanted)) in rows.into_iter().enumerate() {
        match (read(&parts), wanted) {
            (Ok(entries), Ok(wanted)) => assert_eq!(entries, wanted, "row {row}"),
            (Err(error), Err(wanted)) => assert!(error.contains(wanted), "row {row}: {error}"),
            (got, wanted) => panic!("row {row}: {got:?} rather than {wanted:?}"),
        }
    }
}

#[test]
fn encoded_reference_is_that_of_the_proto_file() {
    let parcel = OneParcel::new();
    let length = parcel.0.len() / 2;
    let sent = [append_of(1, &[&parcel.0.slice(length..)])];
    let mut frame = wire::encode_referring(&sent, Some(parcel.loaded().referrer(id(2))));
    frame.advance(wire::PREFIX_BYTES);
    let body = pb::StreamMessage::decode(frame).expect("a stream message").messages.remove(0).body;
    let Some(pb::group_message::Body::Append(append)) = body else { panic!("{body:?}") };
    let reference = Reference { parcel: OneParcel::ID, section: 0, position: length as u32, length: length as u32 };
    assert_eq!(append.entries, [pb::Entry { term: 5, ..referring(reference) }]);
}

#[test]
fn corpus_has_references_to_the_parcel_of_the_fuzz_target() {
    let frame = include_bytes!("../../../../../tests/fuzz/corpus/peer_frames/references");
    let messages = read_frames(frame, usize::MAX).remove(0).expect("valid");
    assert_eq!(Vec::from_iter(messages.iter().map(|message| wire::items_of(message) - 1)), [2, 0]);
}
