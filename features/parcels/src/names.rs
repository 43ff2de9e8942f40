//! The names of parcels in the bucket: `<cluster id>/<32 hexadecimal digits>`.

use std::fmt;

use flowstone_protocol::ClusterId;

/// Id of a parcel: 128 random bits. It is never used again, so a late put or delete cannot hit another parcel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ParcelId(u128);

impl ParcelId {
    /// Creates the id from 128 bits.
    pub const fn new(bits: u128) -> Self {
        Self(bits)
    }

    /// Returns the id as an integer.
    pub const fn get(self) -> u128 {
        self.0
    }

    /// Returns 16 bytes, most significant first.
    pub const fn to_bytes(self) -> [u8; 16] {
        self.0.to_be_bytes()
    }

    /// Creates the id from the result of [`Self::to_bytes`]. Returns `None` unless the slice is 16 bytes long.
    pub fn from_slice(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(u128::from_be_bytes).map(Self)
    }

    /// Returns the parcel's key in the bucket.
    pub fn name(self, cluster: ClusterId) -> String {
        format!("{cluster}/{self}")
    }

    /// Returns the id in `name`, if that is exactly the name of one of this cluster's parcels.
    pub(crate) fn from_name(name: &str, cluster: ClusterId) -> Option<Self> {
        let id = Self(u128::from_str_radix(name.rsplit_once('/')?.1, 16).ok()?);
        (id.name(cluster) == name).then_some(id)
    }
}

impl fmt::Display for ParcelId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// Returns the prefix of the names of all parcels of a cluster. It ends with `/`.
pub fn folder(cluster: ClusterId) -> String {
    format!("{cluster}/")
}
