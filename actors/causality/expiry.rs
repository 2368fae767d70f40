//! Expiry of values. An expired value becomes a tombstone with the same dot, so replicas need no
//! message to agree on the deletion, and causality tokens stay valid.

use super::item::{Item, Value};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use troupe_base::clock::WallMs;
use troupe_base::cluster_time::{ClockStep, ClusterTime, TimeUnknown};
use troupe_base::limits::{CLOCK_JUMP_MS_MIN, CLOCK_SKEW_MS, EXPIRY_UNIX_MS_MAX};

/// The number of low bits in an encoded [`Expiry`] that contain the expiry time in Unix
/// milliseconds.
const MOMENT_BITS: u32 = 48;
const _: () = assert!(EXPIRY_UNIX_MS_MAX < 1 << MOMENT_BITS);

/// The bit at which `untrusted_ms` starts in an encoded [`Expiry`]. The bits below contain the
/// expiry time and the 32-bit time to live.
const UNTRUSTED_SHIFT: u32 = MOMENT_BITS + u32::BITS;

/// The time at which a value expires: the first millisecond, counted from the Unix epoch, in which
/// the value no longer exists.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Expiry {
    unix_ms: u64,
    /// The value of [`ClusterTime::untrusted_ms`] when the time to live started: how far the start
    /// was ahead of the cluster's earliest time because of an untrusted clock. Measured by the
    /// earliest time, the time to live therefore ends this much before `unix_ms`. At most
    /// `unix_ms`.
    untrusted_ms: u64,
    /// The time to live in seconds, rounded up. Zero if the client gave an absolute expiry time, or
    /// a time to live above the 136 years that fit into this field.
    ttl_s: u32,
}

impl Expiry {
    /// Creates an expiry at the absolute time `unix_ms`. Returns `None` if that is after
    /// [`EXPIRY_UNIX_MS_MAX`].
    pub fn at_ms(unix_ms: u64) -> Option<Expiry> {
        (unix_ms <= EXPIRY_UNIX_MS_MAX).then_some(Expiry {
            unix_ms,
            untrusted_ms: 0,
            ttl_s: 0,
        })
    }

    /// Creates an expiry for a time to live of `ttl_ms`. The time to live starts at `now.latest`,
    /// the upper bound of the cluster time, so that the value does not expire early.
    ///
    /// Returns `None` if the result is after [`EXPIRY_UNIX_MS_MAX`], or if the cluster time is
    /// unknown.
    pub fn after(now: ClusterTime, ttl_ms: u64) -> Option<Expiry> {
        let start = now.latest.ok()?;
        let expiry = Expiry::at_ms(start.0.checked_add(ttl_ms)?)?;
        Some(Expiry {
            untrusted_ms: now.untrusted_ms.min(start.0),
            ttl_s: u32::try_from(ttl_ms.div_ceil(1000)).unwrap_or(0),
            ..expiry
        })
    }

    /// Returns an expiry with the same time to live, but starting at `now`. Returns `None` unless
    /// this expiry is a time to live whose start is more than [`CLOCK_SKEW_MS`] after `now`.
    fn restarted(self, now: WallMs) -> Option<Expiry> {
        let restarted = Expiry::after(now.into(), u64::from(self.ttl_s) * 1000)?;
        let starts_ahead = restarted.unix_ms + CLOCK_SKEW_MS < self.unix_ms;
        (self.ttl_s > 0 && starts_ahead).then_some(restarted)
    }

    /// Returns whether this expiry was given as a time to live that started more than
    /// [`CLOCK_SKEW_MS`] before `now`.
    pub fn began_long_before(self, now: WallMs) -> bool {
        let start_ms = self.unix_ms.saturating_sub(u64::from(self.ttl_s) * 1000);
        self.ttl_s > 0 && start_ms + CLOCK_SKEW_MS < now.0
    }

    /// Returns the expiry time in milliseconds since the Unix epoch.
    pub fn unix_ms(self) -> u64 {
        self.unix_ms
    }

    /// Returns a copy that contains only the expiry time, without the time to live and the
    /// untrusted clock offset. The store's schedule of deletions uses this form.
    #[must_use]
    pub fn scheduled(self) -> Expiry {
        Expiry {
            untrusted_ms: 0,
            ttl_s: 0,
            ..self
        }
    }

    /// Returns the wall-clock time at which the value expires.
    pub fn moment(self) -> WallMs {
        WallMs(self.unix_ms)
    }

    /// Returns the milliseconds for which reads still return the value. Returns zero if the value
    /// has expired and is hidden from reads.
    pub fn left_ms(self, time: ClusterTime) -> u64 {
        self.moment()
            .0
            .saturating_sub(self.certainly_reached(time).0)
    }

    /// Returns the time to compare this expiry with: a time that has been reached no matter which
    /// of the cluster's clocks is right.
    ///
    /// This is normally `time.earliest`. If the clocks disagreed when the time to live started, for
    /// example because one had moved backwards, then both the earliest and the latest time must
    /// advance by the time to live before the value expires.
    fn certainly_reached(self, time: ClusterTime) -> WallMs {
        // Unless a clock has jumped, `latest` is ahead of `earliest` only by the network delay of
        // the clock readings.
        let after_jump = time
            .latest
            .ok()
            .filter(|latest| latest.0 > time.earliest.0 + CLOCK_JUMP_MS_MIN);
        WallMs(time.earliest.0.saturating_add(self.untrusted_ms))
            .min(after_jump.unwrap_or(time.earliest))
    }

    /// Returns whether the expiry time is at or before `now`.
    pub fn is_due(self, now: WallMs) -> bool {
        self.moment() <= now
    }
}

impl Serialize for Expiry {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let packed = u128::from(self.untrusted_ms) << UNTRUSTED_SHIFT
            | u128::from(self.ttl_s) << MOMENT_BITS
            | u128::from(self.unix_ms);
        debug_assert_eq!(unpack(packed), Some(*self), "an expiry decodes to itself");
        packed.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Expiry {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Expiry, D::Error> {
        let packed = u128::deserialize(deserializer)?;
        unpack(packed).ok_or_else(|| serde::de::Error::custom("the expiry time is out of range"))
    }
}

fn unpack(packed: u128) -> Option<Expiry> {
    let expiry = Expiry {
        unix_ms: u64::try_from(packed % (1 << MOMENT_BITS)).ok()?,
        untrusted_ms: u64::try_from(packed >> UNTRUSTED_SHIFT).ok()?,
        ttl_s: u32::try_from((packed >> MOMENT_BITS) % (1 << u32::BITS)).ok()?,
    };
    let is_valid = (expiry.untrusted_ms..=EXPIRY_UNIX_MS_MAX).contains(&expiry.unix_ms);
    is_valid.then_some(expiry)
}

impl Value<'_> {
    /// Merges another replica's value for the same dot into this value. The two differ only if one
    /// has expired, or if its time to live was restarted. The result has the earlier expiry, and is
    /// expired if either value is.
    pub(super) fn join(&mut self, theirs: &Value<'_>) {
        let Some(own) = self.written_expiry_mut() else {
            return;
        };
        match theirs {
            Value::Expiring(_, other) => *own = (*own).min(*other),
            Value::Expired(other) => *self = Value::Expired((*own).min(*other)),
            Value::Tombstone | Value::Bytes(_) => {}
        }
    }

    /// Returns whether `other` has an expiry, and this value expires later or never.
    pub(super) fn outlasts(&self, other: &Value<'_>) -> bool {
        other
            .expiry()
            .is_some_and(|other| self.expiry().is_none_or(|own| own > other))
    }
}

impl Item<'_> {
    /// Replaces the values that have expired at `now` with tombstones. Returns whether any value
    /// was replaced.
    ///
    /// When replicas merge, such a tombstone always wins over the original value. So if an item was
    /// expired only to serve a read or to evaluate a condition, it must not be stored or sent as a
    /// repair. Permanent deletion uses the more conservative time [`ClusterTime::deletes_upto`].
    pub fn expire(&mut self, now: impl Into<ClusterTime>) -> bool {
        let now = now.into();
        self.expire_if(|expiry| expiry.left_ms(now) == 0)
    }

    /// Does what [`Item::expire`] does, but keeps each value whose time to live has ended only
    /// because the clock made the forward `step`.
    pub fn expire_leases(&mut self, now: ClusterTime, step: ClockStep) {
        self.expire_if(|expiry| {
            let ttl_ms = u64::from(expiry.ttl_s) * 1000;
            let reached = expiry.certainly_reached(now);
            expiry.is_due(reached) && !step.shortens(expiry.moment(), ttl_ms, reached)
        });
    }

    fn expire_if(&mut self, has_expired: impl Fn(Expiry) -> bool) -> bool {
        let mut has_changed = false;
        for (_, value) in self.siblings_mut() {
            if let Some(expiry) = value.expiry().filter(|expiry| has_expired(*expiry)) {
                *value = Value::Expired(expiry);
                has_changed = true;
            }
        }
        has_changed
    }

    /// Restarts at `now` each time to live whose start lies in the future, as after a write with a
    /// clock that was ahead. Returns whether any value changed. The values keep their dots, so
    /// causality tokens and `ETag`s stay valid.
    ///
    /// A merge never undoes this, because the earlier expiry wins. If `now` is before the true
    /// time, the values may expire early.
    pub fn restart_future_ttls(&mut self, now: WallMs) -> bool {
        let mut has_changed = false;
        for (_, value) in self.siblings_mut() {
            if value.bytes().is_some()
                && let Some(expiry) = value.written_expiry_mut()
                && let Some(restarted) = expiry.restarted(now)
            {
                *expiry = restarted;
                has_changed = true;
            }
        }
        has_changed
    }

    /// Checks that the item's remaining values have not expired. Call this after [`Item::expire`].
    ///
    /// Fails with [`TimeUnknown`] if the cluster time is unknown and a remaining value has an
    /// expiry, because that value may have expired already.
    pub fn check_unexpired(&self, now: ClusterTime) -> Result<(), TimeUnknown> {
        match now.latest {
            Err(unknown) if self.next_expiry().is_some() => Err(unknown),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Removes the siblings that have expired by `now.agreed`, the time that a majority of the
    /// nodes has reached, and the tombstones of expired values. Every write does this.
    ///
    /// The context still covers the removed dots, so every replica that merges this state drops
    /// them too. A value that is hidden from reads but has not expired by `now.agreed` is kept.
    pub fn discard_expired(&mut self, now: ClusterTime) {
        self.discard(|value| match value {
            Value::Expiring(_, expiry) => expiry.is_due(now.agreed),
            Value::Expired(_) => true,
            Value::Tombstone | Value::Bytes(_) => false,
        });
    }

    /// Removes the expiring values that have the same bytes as `new` and expire no later than
    /// `new`. Reads would return only `new` in any case.
    pub fn discard_repeated(&mut self, new: &Value<'_>) {
        self.discard(|old| {
            old.expiry().is_some() && old.bytes() == new.bytes() && !old.outlasts(new)
        });
    }

    fn discard(&mut self, is_discarded: impl Fn(&Value<'_>) -> bool) {
        for branch in &mut self.branches {
            branch
                .siblings
                .retain(|sibling| !is_discarded(&sibling.value));
        }
    }

    /// Returns the earliest expiry among the item's values, or `None` if no value expires.
    pub fn next_expiry(&self) -> Option<Expiry> {
        self.siblings()
            .filter_map(|(_, value)| value.expiry())
            .min()
    }

    /// Returns the number of siblings that are tombstones of expired values.
    pub fn expired_count(&self) -> usize {
        self.siblings()
            .filter(|(_, value)| matches!(value, Value::Expired(_)))
            .count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Context, Dot, TokenKey};
    use troupe_base::ids::{PartitionHash, WriterId};

    fn item(values: &[(&'static str, Option<u64>)]) -> Item<'static> {
        let mut item = Item::empty();
        for (time, (text, expiry)) in (1..).zip(values) {
            let value = Value::until(text.as_bytes().into(), expiry.and_then(Expiry::at_ms));
            item.write(
                Dot {
                    writer: WriterId(1),
                    time,
                },
                &Context::empty(),
                value,
            );
        }
        item
    }

    fn at(mut item: Item<'static>, now_ms: u64) -> Item<'static> {
        item.expire(WallMs(now_ms));
        item
    }

    fn start(at_ms: u64, untrusted_ms: u64) -> ClusterTime {
        ClusterTime {
            untrusted_ms,
            ..WallMs(at_ms).into()
        }
    }

    fn time([agreed, earliest, latest]: [u64; 3]) -> ClusterTime {
        ClusterTime {
            earliest: WallMs(earliest),
            latest: Ok(WallMs(latest)),
            ..WallMs(agreed).into()
        }
    }

    #[test]
    fn a_write_discards_what_has_certainly_expired_and_no_merge_brings_it_back() {
        let old = at(
            item(&[
                ("a", Some(5000)),
                ("b", None),
                ("c", Some(7000)),
                ("d", Some(9000)),
            ]),
            5000,
        );
        let mut new = old.clone();
        new.discard_expired(time([7000, 9000, 9000]));
        let left: Vec<_> = new.siblings().map(|(_, value)| value.bytes()).collect();
        assert_eq!(
            left,
            [Some(&b"b"[..]), Some(b"d")],
            "the last one is only hidden"
        );
        for (mut ours, theirs) in [(old.clone(), &new), (new.clone(), &old)] {
            ours.merge(theirs);
            assert_eq!(ours, new);
        }
    }

    #[test]
    fn an_expired_value_that_the_coordinator_lacked_is_no_sibling_of_the_new_one() {
        let mut written = Item::empty();
        written.write(
            Dot {
                writer: WriterId(2),
                time: 9,
            },
            &Context::empty(),
            Value::Bytes(b"new"[..].into()),
        );
        let mut merged = item(&[("old", Some(7000))]);
        merged.merge(&written);
        assert_eq!(merged.values().len(), 2);
        let merged = at(merged, 7000);
        assert_eq!(
            (merged.values(), merged.etag()),
            (written.values(), written.etag())
        );
    }

    #[test]
    fn a_time_to_live_that_began_after_a_jump_ends_when_both_times_have_advanced_by_it() {
        let lease = Expiry::after(start(67_000, 60_000), 2000).unwrap();
        assert_eq!(lease.unix_ms(), 69_000);
        assert_eq!(lease.left_ms(time([7000, 7000, 67_000])), 2000);
        assert_eq!(lease.left_ms(time([9000, 9000, 69_000])), 0);
        assert_eq!(
            lease.left_ms(time([8000, 8000, 900_000])),
            1000,
            "a second jump does not end it"
        );
        assert_eq!(
            lease.left_ms(time([68_000; 3])),
            1000,
            "nor does trusting the first"
        );
        assert_eq!(
            lease.left_ms(time([68_850, 68_850, 69_150])),
            150,
            "nor does distance"
        );
    }

    #[test]
    fn a_value_ends_at_its_millisecond() {
        let value = item(&[("a", Some(7000))]);
        assert_eq!(at(value.clone(), 6999), value);
        let expired = at(value.clone(), 7000);
        assert!(expired.is_tombstone());
        assert_eq!(expired.token_context(), value.token_context());
        assert_eq!((expired.next_expiry(), expired.expired_count()), (None, 1));
    }

    #[test]
    fn a_time_to_live_is_not_rounded() {
        assert_eq!(Expiry::after(start(7001, 0), 250).unwrap().unix_ms(), 7251);
        assert_eq!(Expiry::after(start(7001, 0), EXPIRY_UNIX_MS_MAX), None);
        assert_eq!(Expiry::after(start(7001, 0), u64::MAX), None);
    }

    /// A value that was given 1.5 seconds to live at 100 seconds.
    fn session() -> Item<'static> {
        let mut session = item(&[("a", None)]);
        for (_, value) in session.siblings_mut() {
            *value = Value::until(b"a"[..].into(), Expiry::after(start(100_000, 0), 1500));
        }
        session
    }

    fn restarted(mut item: Item<'static>, now_ms: u64) -> Item<'static> {
        item.restart_future_ttls(WallMs(now_ms));
        item
    }

    #[test]
    fn only_a_time_to_live_that_starts_in_the_future_is_restarted() {
        let end_ms = |item, now_ms| restarted(item, now_ms).next_expiry().unwrap().unix_ms();
        assert_eq!(end_ms(session(), 5000), 7000);
        assert_eq!(end_ms(restarted(session(), 5000), 6000), 7000);
        assert_eq!(end_ms(session(), 100_000 - CLOCK_SKEW_MS), 101_500);
        assert_eq!(end_ms(item(&[("a date", Some(101_500))]), 5000), 101_500);
    }

    #[test]
    fn copies_that_were_restarted_or_deleted_at_different_times_merge_to_one_state() {
        let early = restarted(session(), 5000);
        let late = restarted(session(), 6000);
        let deleted = |item: &Item<'static>| at(item.clone(), 200_000);
        for (one, other, expected) in [
            (session(), late.clone(), late.clone()),
            (early.clone(), late.clone(), early.clone()),
            (early.clone(), deleted(&late), deleted(&early)),
            (deleted(&early), late.clone(), deleted(&early)),
            (deleted(&early), deleted(&late), deleted(&early)),
        ] {
            assert_ne!(one.written_hash(), other.written_hash());
            for (mut ours, theirs) in [(one.clone(), &other), (other.clone(), &one)] {
                ours.merge(theirs);
                assert_eq!(ours, expected);
            }
        }
    }

    #[test]
    fn a_value_merged_with_its_own_tombstone_is_the_tombstone() {
        let value = item(&[("a", Some(7000)), ("b", Some(9000))]);
        let expired = at(value.clone(), 7000);
        for (mut ours, theirs) in [(value.clone(), &expired), (expired.clone(), &value)] {
            ours.merge(theirs);
            assert_eq!(ours, expired);
        }
    }

    #[test]
    fn expiring_changes_the_hash_of_reads_and_not_that_of_digests() {
        let value = item(&[("a", Some(7000))]);
        let expired = at(value.clone(), 7000);
        assert_eq!(value.written_hash(), expired.written_hash());
        assert_ne!(
            value.written_hash(),
            item(&[("a", Some(8000))]).written_hash()
        );
        assert_ne!(value.state_hash(), expired.state_hash());
    }

    #[test]
    fn equal_values_show_once_with_the_later_expiry() {
        let shown = |values| {
            item(values)
                .values()
                .iter()
                .map(|value| value.expiry())
                .collect::<Vec<_>>()
        };
        assert_eq!(
            shown(&[("a", Some(7000)), ("b", None), ("a", Some(9000))]),
            [Expiry::at_ms(9000), None]
        );
        assert_eq!(
            shown(&[("a", Some(9000)), ("a", Some(7000))]),
            [Expiry::at_ms(9000)]
        );
        assert_eq!(
            shown(&[("a", Some(9000)), ("a", None), ("a", Some(10_000))]),
            [None]
        );
    }

    #[test]
    fn a_token_tells_a_poll_of_each_expiry_once_and_overwrites_as_before() {
        let tokens = TokenKey::new(&[1; 32]);
        let partition = PartitionHash([3; 16]);
        let states = [0, 7000, 9000].map(|now_ms| {
            at(
                item(&[("a", Some(9000)), ("b", Some(7000)), ("c", None)]),
                now_ms,
            )
        });
        for (read_at, read) in states.iter().enumerate() {
            let seen = tokens
                .open_seen(partition, "s", &tokens.seal_item(partition, "s", read))
                .unwrap();
            assert_eq!(seen.context, read.token_context());
            for (polled_at, polled) in states.iter().enumerate() {
                assert_eq!(seen.has_missed(polled), polled_at > read_at);
            }
        }
    }

    #[test]
    fn the_encoding_of_expiring_and_expired_values_never_changes() {
        let both = at(item(&[("a", Some(7000)), ("b", Some(300_000))]), 7000);
        assert_eq!(
            hex::encode(both.encode()),
            "01010000000000000000020103d83602020162e0a712"
        );
        assert_eq!(Item::decode(&both.encode()), Some(both));
        let after_a_jump = Expiry::after(start(5000, 3), 2000).unwrap();
        let encoded = postcard::to_vec(&after_a_jump).unwrap();
        assert_eq!(hex::encode(&encoded), "d8b680808080808180808018");
        assert_eq!(postcard::from_bytes(&encoded), Ok(after_a_jump));
        for wrong in [
            u128::from(EXPIRY_UNIX_MS_MAX + 1),
            7001 << UNTRUSTED_SHIFT | 7000,
        ] {
            assert!(postcard::from_bytes::<Expiry>(&postcard::to_vec(&wrong).unwrap()).is_err());
        }
    }
}
