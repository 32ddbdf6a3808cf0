//! The hash of the tables of keys. A key already is a digest, so one multiplication is enough. The
//! random seed keeps a client from choosing keys that share a bucket.

use std::hash::{BuildHasher, Hasher, RandomState};

#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyHasher {
    state: u64,
    seed: u64,
}

impl Default for KeyHasher {
    fn default() -> KeyHasher {
        let random = RandomState::new();
        KeyHasher { state: random.hash_one(0_u8), seed: random.hash_one(1_u8) }
    }
}

impl BuildHasher for KeyHasher {
    type Hasher = KeyHasher;

    fn build_hasher(&self) -> KeyHasher {
        *self
    }
}

impl Hasher for KeyHasher {
    fn write_u128(&mut self, value: u128) {
        let low = value as u64 ^ self.state;
        let high = (value >> u64::BITS) as u64 ^ self.seed;
        let product = u128::from(low) * u128::from(high);
        self.state = product as u64 ^ (product >> u64::BITS) as u64;
    }

    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u128(u128::from(*byte));
        }
    }

    fn finish(&self) -> u64 {
        self.state
    }
}
