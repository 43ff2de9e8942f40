//! Seals and opens the sections of a parcel with AES-256-GCM.
//!
//! Each parcel has its own random key, so a section's number can be its nonce. The associated data is the parcel's id.

use std::fmt;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use flowstone_storage::injected_bugs::{Bug, is_injected};

use crate::names::ParcelId;

/// Size of the tag that ends each section.
pub(crate) const TAG_BYTES: usize = 16;

/// A parcel's id and key. The key is never stored or printed.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Seal {
    pub(crate) id: ParcelId,
    pub(crate) key: [u8; 32],
}

impl Seal {
    /// Draws a new id and key.
    pub(crate) fn draw(random: &mut dyn FnMut(&mut [u8])) -> Self {
        let (mut id, mut key) = ([0; 16], [0; 32]);
        random(&mut id);
        random(&mut key);
        Self { id: ParcelId::new(u128::from_be_bytes(id)), key }
    }

    /// Encrypts `file[start..]` as the section with this number, and appends its tag.
    pub(crate) fn close(&self, number: u32, file: &mut Vec<u8>, start: usize) {
        let tag = self.cipher().seal_in_place_separate_tag(nonce(number), self.associated_data(), &mut file[start..]);
        file.extend_from_slice(tag.expect("a section is far below the cipher's limit of 64 GiB").as_ref());
    }

    /// Returns the batches of the section with this number. Returns `None` if `sealed` is anything else.
    pub(crate) fn open(&self, number: u32, sealed: &[u8]) -> Option<Vec<u8>> {
        let length = sealed.len().checked_sub(TAG_BYTES)?;
        let mut section = sealed.to_vec();
        if is_injected(Bug::TrustUnsealed) {
            // Encrypting again decrypts, and checks nothing.
            self.close(number, &mut section, 0);
        } else {
            self.cipher().open_in_place(nonce(number), self.associated_data(), &mut section).ok()?;
        }
        section.truncate(length);
        Some(section)
    }

    fn cipher(&self) -> LessSafeKey {
        LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &self.key).expect("the key has 256 bits"))
    }

    fn associated_data(&self) -> Aad<[u8; 16]> {
        Aad::from(self.id.to_bytes())
    }
}

impl fmt::Debug for Seal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Seal({})", self.id)
    }
}

fn nonce(number: u32) -> Nonce {
    let mut nonce = [0; NONCE_LEN];
    nonce[NONCE_LEN - 4..].copy_from_slice(&number.to_be_bytes());
    Nonce::assume_unique_for_key(nonce)
}
