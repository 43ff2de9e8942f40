//! The transaction coordinator's replicated state machine: applies log records, and restores state from checkpoints.

use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::internal::{TransactionEntry, TransactionsCheckpoint};
use flowstone_protocol::{Error, ErrorCode, Offset, Timestamp};
use prost::Message;

use super::{Transaction, TransactionTable};
use crate::coordinator::StateMachine;
use crate::transactions::commands::{self, TransactionCommand, TransactionReply};
use crate::transactions::records::{self, TransactionRecord};

impl StateMachine for TransactionTable {
    type Command = TransactionCommand;
    type Reply = TransactionReply;
    type Record = TransactionRecord;

    fn decide(
        &self,
        command: TransactionCommand,
        now: Timestamp,
    ) -> (Vec<TransactionRecord>, Result<TransactionReply, Error>) {
        match commands::decide(self, command, now) {
            Ok((changes, reply)) => {
                let record = |(id, it): (Arc<str>, Option<Transaction>)| {
                    let value = it.map(|it| records::to_value(&Transaction { updated_at: now, ..it }));
                    TransactionRecord { id, value }
                };
                (changes.into_iter().map(record).collect(), Ok(reply))
            }
            Err(error) => (Vec::new(), Err(error)),
        }
    }

    fn apply(&mut self, record: TransactionRecord, at: Offset) -> Result<(), Error> {
        match record.value {
            Some(value) => {
                let transaction = records::from_value(&value).map_err(|error| {
                    Error::new(error.code, format!("the transaction record at offset {at}: {}", error.message))
                })?;
                self.put(record.id, transaction, at);
            }
            None => self.remove(&record.id),
        }
        let ids = self.transactions.len();
        assert!(self.changed.len() <= ids, "{} last changes of {ids} ids, at offset {at}", self.changed.len());
        assert!(self.preparing.len() <= ids, "{} of {ids} ids await markers, at offset {at}", self.preparing.len());
        self.applied = Some(at);
        Ok(())
    }

    fn applied(&self) -> Offset {
        self.applied.unwrap_or(Offset::new(-1))
    }

    fn checkpoint(&self) -> Bytes {
        let mut transactions: Vec<TransactionEntry> = self
            .iter()
            .map(|(id, it)| TransactionEntry { transactional_id: id.to_string(), value: Some(records::to_value(it)) })
            .collect();
        // Sorted, so that equal states have equal checkpoints.
        transactions.sort_by(|a, b| a.transactional_id.cmp(&b.transactional_id));
        TransactionsCheckpoint { transactions, applied: self.applied().get() }.encode_to_vec().into()
    }

    fn restore(&mut self, bytes: &[u8]) -> Result<(), Error> {
        let mut fresh = Self::new(Arc::clone(&self.rules));
        if !bytes.is_empty() {
            let malformed =
                |what: String| Error::new(ErrorCode::CorruptLog, format!("the transactions' checkpoint {what}"));
            let checkpoint =
                TransactionsCheckpoint::decode(bytes).map_err(|error| malformed(format!("is malformed: {error}")))?;
            // Each id gets an offset of its own, below all later ones: `changed` is keyed by these offsets.
            let first = checkpoint.applied.saturating_sub(checkpoint.transactions.len() as i64);
            for (at, entry) in (first..).zip(checkpoint.transactions) {
                let value = entry.value.ok_or_else(|| malformed("has an id without a state".to_owned()))?;
                fresh.put(entry.transactional_id.into(), records::from_value(&value)?, Offset::new(at));
            }
            fresh.applied = (checkpoint.applied >= 0).then(|| Offset::new(checkpoint.applied));
        }
        *self = fresh;
        Ok(())
    }
}
