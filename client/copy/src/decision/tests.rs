//! Randomized tests of copying one item between two buckets: clients write to both buckets, copy
//! operations in both directions race with them or crash, tombstones are collected, and records are
//! lost. An oracle that sees every write checks the invariants.

use k2v_client::Value;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

struct World {
    random: StdRng,
    /// The siblings in each bucket, with their dots.
    buckets: [Vec<(u64, Value)>; 2],
    dots: u64,
    now_s: u64,
    record: Record,
    /// The oracle: whether a client has written to the bucket since it last held what the other one
    /// held.
    has_own_write: [bool; 2],
    /// Whether a copy has put or found a value in both buckets, and its record still exists.
    has_shared_value: bool,
    /// Whether the last copy left the buckets equal, and its record still exists.
    is_tracked: bool,
    /// The bucket and the content of the last write that a crash left open.
    open_write: Option<(usize, Option<Digest>)>,
}

impl World {
    fn read(&self, side: usize) -> Observation {
        let item = self.buckets[side].last().map(|(dot, _)| {
            let values = self.buckets[side].iter().map(|(_, value)| value.clone());
            Item::new(dot.to_string().into(), values.collect())
        });
        Observation::new(Digest(side as u128), item.as_ref())
    }

    fn write(&mut self, side: usize, token: u64, value: Value) {
        self.dots += 1;
        self.buckets[side].retain(|(dot, _)| *dot > token);
        self.buckets[side].push((self.dots, value));
    }

    /// There are few values, so that an item often returns to an earlier one.
    fn client_writes(&mut self, side: usize) {
        let value =
            [Value::Tombstone, "a".into(), "b".into()][self.random.random_range(0..3)].clone();
        let token = if self.random.random_bool(0.2) {
            0
        } else {
            self.dots
        };
        self.write(side, token, value);
        self.has_own_write[side] = true;
    }

    fn copy(&mut self, from: usize, to: usize) -> Result<(), &'static str> {
        let source = self.read(from);
        let target = self.read(to);
        self.record = self.record.observe(source).observe(target);
        if let Some((side, content)) = self.open_write
            && self.read(side).is_present()
            && self.read(side).content == content
        {
            // A client that wrote exactly what the copy was writing cannot be told from the copy.
            self.has_own_write[side] = false;
            self.has_shared_value = content.is_some();
            self.open_write = None;
            self.is_tracked = true;
        }
        let options = Options {
            delete: true,
            ..Options::default()
        };
        // A delete leaves no trace only if its tombstone is gone and no copy knows of the value.
        let is_protected = self.has_own_write[to] && (target.is_present() || self.has_shared_value);
        match decide(source, target, self.record, &options, self.now_s) {
            Decision::Equal if source.content != target.content => {
                return Err("a difference is hidden");
            }
            Decision::Equal => {
                self.record = self.record.equal(source, target);
                self.open_write = None;
                self.has_own_write = [false; 2];
                self.has_shared_value = source.is_live();
                self.is_tracked = true;
            }
            Decision::Write if is_protected && source.content != target.content => {
                return Err("a write is undone");
            }
            Decision::Write => self.transfer(from, to),
            Decision::Keep(_)
                if self.is_tracked && !self.has_own_write[to] && target.is_present() =>
            {
                return Err("a change does not arrive");
            }
            Decision::Keep(_) => {}
        }
        Ok(())
    }

    fn transfer(&mut self, from: usize, to: usize) {
        let source = self.read(from);
        let token = self.dots;
        self.record = self.record.intend(source, self.read(to), self.now_s);
        self.open_write = Some((to, source.content));
        self.has_own_write[from] = false;
        if self.random.random_bool(0.15) {
            // A crash before the write.
            self.is_tracked = false;
            return;
        }
        self.has_own_write[to] = false;
        self.has_shared_value = source.is_live();
        self.is_tracked = true;
        if self.random.random_bool(0.15) {
            self.client_writes(to);
        }
        let values: Vec<_> = self.buckets[from]
            .iter()
            .map(|(_, value)| value.clone())
            .collect();
        for value in if values.is_empty() {
            vec![Value::Tombstone]
        } else {
            values
        } {
            self.write(to, token, value);
        }
        if self.random.random_bool(0.15) {
            // A crash after the write.
            self.is_tracked = false;
            return;
        }
        self.record = self.record.acknowledge(self.read(to));
        self.open_write = None;
        self.has_own_write[to] &= self.read(to).content != source.content;
    }

    fn step(&mut self) -> Result<(), &'static str> {
        let side = self.random.random_range(0..2);
        match self.random.random_range(0..30) {
            0 => {
                self.record = Record::default();
                self.open_write = None;
                self.has_shared_value = false;
                self.is_tracked = false;
            }
            1..5 if !self.read(side).is_live() => {
                self.now_s += TOMBSTONE_LIFE_S;
                self.buckets[side].clear();
            }
            1..14 => self.client_writes(side),
            _ => return self.copy(side, 1 - side),
        }
        Ok(())
    }
}

#[test]
fn no_write_of_the_target_is_undone_and_every_other_change_arrives() {
    for seed in 0..2_000 {
        let mut world = World {
            random: StdRng::seed_from_u64(seed),
            buckets: Default::default(),
            dots: 0,
            now_s: 0,
            record: Record::default(),
            has_own_write: [false; 2],
            has_shared_value: false,
            is_tracked: true,
            open_write: None,
        };
        for step in 0..30 {
            assert_eq!(
                world.step(),
                Ok(()),
                "seed {seed}, step {step}: {:?} {:?}",
                world.buckets,
                world.record
            );
        }
    }
}

#[test]
fn a_bucket_that_was_rolled_back_is_not_taken_for_the_newer_one() {
    let seen = |bucket, value| Observation {
        bucket: Digest(bucket),
        content: Some(Digest(value)),
        version: Some(Digest(10 * bucket + value)),
    };
    let first = Record::default().equal(seen(1, 1), seen(2, 1));
    let record = first
        .intend(seen(1, 2), seen(2, 1), 0)
        .acknowledge(seen(2, 2))
        .equal(seen(1, 2), seen(2, 2));
    let current = seen(1, 2);
    let restored = seen(2, 1);
    let options = &Options::default();
    assert_eq!(
        decide(current, restored, record, options, 0),
        Decision::Keep(Difference::RolledBack(Side::Target))
    );
    assert_eq!(
        decide(restored, current, record, options, 0),
        Decision::Keep(Difference::RolledBack(Side::Source))
    );
}
