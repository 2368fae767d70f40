//! Values that end. An expired value is its own tombstone: it keeps its dot, so no message announces the deletion, and
//! tokens stay valid.

use super::item::{Item, Value};
use crate::clock::WallMs;
use crate::limits::EXPIRY_UNIX_S_MAX;
use serde::{Deserialize, Deserializer, Serialize};

/// The first second in which a value no longer exists, counted from the Unix epoch.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize)]
pub struct Expiry(u64);

impl Expiry {
    /// `None` above [`EXPIRY_UNIX_S_MAX`].
    pub fn at(unix_seconds: u64) -> Option<Expiry> {
        (unix_seconds <= EXPIRY_UNIX_S_MAX).then_some(Expiry(unix_seconds))
    }

    /// The first whole second that is at least `ttl_s` seconds after `now`. `None` above [`EXPIRY_UNIX_S_MAX`].
    pub fn after(now: WallMs, ttl_s: u64) -> Option<Expiry> {
        Expiry::at(now.0.div_ceil(1000).checked_add(ttl_s)?)
    }

    /// Seconds since the Unix epoch.
    pub fn unix_seconds(self) -> u64 {
        self.0
    }

    /// The moment at which the value ends.
    pub fn moment(self) -> WallMs {
        WallMs(self.0 * 1000)
    }

    /// Whether the value has ended at `now`.
    pub fn is_due(self, now: WallMs) -> bool {
        self.moment() <= now
    }
}

impl<'de> Deserialize<'de> for Expiry {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Expiry, D::Error> {
        Expiry::at(u64::deserialize(deserializer)?)
            .ok_or_else(|| serde::de::Error::custom("the time of expiry is too late"))
    }
}

impl Value<'_> {
    /// Whether `other` expires while this value still exists.
    pub(super) fn outlasts(&self, other: &Value<'_>) -> bool {
        other.expiry().is_some_and(|other| self.expiry().is_none_or(|own| own > other))
    }
}

impl Item<'_> {
    /// Turns the values that are due at `now` into tombstones, and returns whether there were any.
    ///
    /// A tombstone wins every merge with its value. So a state that was expired only to be shown or to decide a
    /// condition must not be stored or sent as a repair: deletion goes by a more careful time
    /// ([`crate::cluster_time::ClusterTime`]).
    pub fn expire(&mut self, now: WallMs) -> bool {
        let mut has_changed = false;
        for (_, value) in self.siblings_mut() {
            if let Some(expiry) = value.expiry().filter(|expiry| expiry.is_due(now)) {
                *value = Value::Expired(expiry);
                has_changed = true;
            }
        }
        has_changed
    }

    /// The earliest expiry among the values; `None` if none expires.
    pub fn next_expiry(&self) -> Option<Expiry> {
        self.siblings().filter_map(|(_, value)| value.expiry()).min()
    }

    /// How many siblings are tombstones of expired values.
    pub fn expired_count(&self) -> usize {
        self.siblings().filter(|(_, value)| matches!(value, Value::Expired(_))).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::causality::{Context, Dot, TokenKey};
    use crate::ids::{ActorId, PartitionHash};

    fn item(values: &[(&'static str, Option<u64>)]) -> Item<'static> {
        let mut item = Item::empty();
        for (time, (text, expiry)) in (1..).zip(values) {
            let value = Value::until(text.as_bytes().into(), expiry.map(Expiry));
            item.write(Dot { actor: ActorId(1), time }, &Context::empty(), value);
        }
        item
    }

    fn at(mut item: Item<'static>, now_ms: u64) -> Item<'static> {
        item.expire(WallMs(now_ms));
        item
    }

    #[test]
    fn a_value_ends_with_the_first_millisecond_of_its_second() {
        let value = item(&[("a", Some(7))]);
        assert_eq!(at(value.clone(), 6999), value);
        let expired = at(value.clone(), 7000);
        assert!(expired.is_tombstone());
        assert_eq!(expired.token_context(), value.token_context());
        assert_eq!((expired.next_expiry(), expired.expired_count()), (None, 1));
    }

    #[test]
    fn a_time_to_live_is_never_cut_short() {
        assert_eq!(Expiry::after(WallMs(7000), 1), Some(Expiry(8)));
        assert_eq!(Expiry::after(WallMs(7001), 1), Some(Expiry(9)));
        assert_eq!(Expiry::after(WallMs(7001), EXPIRY_UNIX_S_MAX), None);
        assert_eq!(Expiry::after(WallMs(7001), u64::MAX), None);
    }

    #[test]
    fn a_value_merged_with_its_own_tombstone_is_the_tombstone() {
        let value = item(&[("a", Some(7)), ("b", Some(9))]);
        let expired = at(value.clone(), 7000);
        for (mut ours, theirs) in [(value.clone(), &expired), (expired.clone(), &value)] {
            ours.merge(theirs);
            assert_eq!(ours, expired);
        }
    }

    #[test]
    fn expiring_changes_the_hash_of_reads_and_not_that_of_digests() {
        let value = item(&[("a", Some(7))]);
        let expired = at(value.clone(), 7000);
        assert_eq!(value.written_hash(), expired.written_hash());
        assert_ne!(value.written_hash(), item(&[("a", Some(8))]).written_hash());
        assert_ne!(value.state_hash(), expired.state_hash());
    }

    #[test]
    fn equal_values_show_once_with_the_later_expiry() {
        let shown = |values| item(values).values().iter().map(|value| value.expiry()).collect::<Vec<_>>();
        assert_eq!(shown(&[("a", Some(7)), ("b", None), ("a", Some(9))]), [Some(Expiry(9)), None]);
        assert_eq!(shown(&[("a", Some(9)), ("a", Some(7))]), [Some(Expiry(9))]);
        assert_eq!(shown(&[("a", Some(9)), ("a", None), ("a", Some(10))]), [None]);
    }

    #[test]
    fn a_token_tells_a_poll_of_each_expiry_once_and_overwrites_as_before() {
        let (tokens, partition) = (TokenKey::new(&[1; 32]), PartitionHash([3; 16]));
        let states =
            [0, 7000, 9000].map(|now_ms| at(item(&[("a", Some(9)), ("b", Some(7)), ("c", None)]), now_ms));
        for (read_at, read) in states.iter().enumerate() {
            let seen = tokens.open_seen(partition, "s", &tokens.seal_item(partition, "s", read)).unwrap();
            assert_eq!(seen.context, read.token_context());
            for (polled_at, polled) in states.iter().enumerate() {
                assert_eq!(seen.has_missed(polled), polled_at > read_at);
            }
        }
    }

    #[test]
    fn the_encoding_of_expiring_and_expired_values_never_changes() {
        let both = at(item(&[("a", Some(7)), ("b", Some(300))]), 7000);
        assert_eq!(hex::encode(both.encode()), "010100000000000000000201030702020162ac02");
        assert_eq!(Item::decode(&both.encode()), Some(both));
        assert_eq!(Item::decode(&item(&[("a", Some(EXPIRY_UNIX_S_MAX + 1))]).encode()), None);
    }
}
