//! Reads the whole list of erasures that a partition has.

use bytes::Bytes;
use flowstone_client::Client;
use flowstone_protocol::{TopicId, pb};

pub(super) async fn read_list(
    client: &Client,
    topic: &str,
    id: TopicId,
    partition: i32,
) -> Result<Vec<pb::ErasedHash>, String> {
    let mut request = pb::ReadErasuresRequest { topic_id: id_bytes(id), partition, ..Default::default() };
    let mut list = Vec::new();
    loop {
        let page = client.admin().call_leader(topic, partition, &request).await.map_err(|error| error.to_string())?;
        let next = page.erasures.last().filter(|_| page.has_more).map(|last| (last.index, last.hash.clone()));
        list.extend(page.erasures);

        let Some((index, hash)) = next else { return Ok(list) };
        request.from_index = index;
        request.after_hash = hash;
    }
}

pub(super) fn id_bytes(id: TopicId) -> Bytes {
    Bytes::copy_from_slice(&id.to_bytes())
}
