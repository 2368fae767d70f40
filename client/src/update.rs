//! Read-modify-write of an item, repeated while other writers add values.

use crate::bucket::Bucket;
use crate::call::Call;
use crate::error::Error;
use crate::item::Item;
use crate::limits;
use crate::resolve::Resolver;
use crate::token::CausalityToken;
use crate::value::Value;

/// The state of an update. It makes the decisions, and [`Bucket::drive`] does the reads and writes.
#[derive(Debug, Default)]
struct Update {
    /// How many writes were made.
    rounds: u32,
}

/// What to do with the item that was just read.
#[derive(Debug, PartialEq, Eq)]
enum UpdateStep {
    /// Write this value with this token, then read again.
    Write { value: Value, token: Option<CausalityToken> },
    /// The item holds this value and no other.
    Done(Value),
    /// Other writers interfered in too many rounds.
    GiveUp { rounds: u32 },
}

impl Update {
    /// Decides the next step after a read. `merge` gets the values and whether this is the first read. It returns the
    /// new value, or `None` to keep them.
    fn on_read(
        &mut self,
        item: Option<Item>,
        merge: &mut dyn FnMut(bool, &[Value]) -> Option<Value>,
    ) -> UpdateStep {
        let (values, token) = item.map_or((Vec::new(), None), |item| (item.values, Some(item.token)));
        let merged = merge(self.rounds == 0, &values);
        // A missing item is equivalent to a deleted one.
        let held = match values.as_slice() {
            [] => Some(Value::Tombstone),
            [single] => Some(single.clone()),
            [_, _, ..] => None,
        };
        match (held, merged) {
            (Some(held), None) => UpdateStep::Done(held),
            (Some(held), Some(merged)) if held == merged => UpdateStep::Done(held),
            (None, None) => UpdateStep::GiveUp { rounds: self.rounds },
            (_, Some(_)) if self.rounds == limits::UPDATE_ROUNDS_MAX => {
                UpdateStep::GiveUp { rounds: self.rounds }
            }
            (_, Some(value)) => {
                self.rounds += 1;
                UpdateStep::Write { value, token }
            }
        }
    }
}

impl Bucket {
    /// Changes an item: reads it, calls `change` with its values (none if it does not exist, several after concurrent
    /// writes), and replaces them with the result. Returns the item's final value.
    ///
    /// K2V has no locks, so another writer may add a value in between. The item is therefore read again after the
    /// write. If it then has several values, `change` is called with those, including its own earlier result. So
    /// `change` should be an idempotent *merge*, such as a union, a maximum or a last-writer-wins register. For a
    /// change that must be applied only once, such as appending a line, use [`update_with`](Self::update_with). Neither
    /// works for a counter, because two writers that both increment 5 leave a single 6. Let each writer count in its
    /// own item instead.
    ///
    /// Nothing is written if the item already holds the result. A [`Value::Tombstone`] (or `None::<Vec<u8>>`)
    /// deletes.
    ///
    /// # Errors
    /// [`Error::StillConflicting`] if other writers keep adding values for 16 rounds.
    ///
    /// ```no_run
    /// # async fn example(bucket: k2v_client::Bucket) -> Result<(), k2v_client::Error> {
    /// // The highest score ever seen, one byte long.
    /// let score = 7_u8;
    /// bucket
    ///     .update("scores", "ann", |values| {
    ///         let seen = values.iter().filter_map(|value| value.data()?.first().copied());
    ///         [seen.max().unwrap_or(0).max(score)]
    ///     })
    ///     .await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn update<V: Into<Value>>(
        &self,
        pk: impl AsRef<str>,
        sk: impl AsRef<str>,
        mut change: impl FnMut(&[Value]) -> V + Send,
    ) -> Result<Value, Error> {
        let mut merge =
            |is_first: bool, values: &[Value]| (is_first || values.len() > 1).then(|| change(values).into());
        self.drive(pk.as_ref(), sk.as_ref(), &mut merge).await
    }

    /// Changes an item once. `resolver` merges its siblings, and `change` gets the result (a tombstone if there is no
    /// item). Siblings that other writers add meanwhile are merged by the resolver alone.
    ///
    /// # Errors
    /// As [`update`](Self::update).
    ///
    /// ```no_run
    /// # async fn example(bucket: k2v_client::Bucket) -> Result<(), k2v_client::Error> {
    /// use k2v_client::{Union, Value};
    /// bucket
    ///     .update_with("carts", "ann", &Union::lines(), |cart: Value| {
    ///         let mut lines = cart.data().map(|data| data.to_vec()).unwrap_or_default();
    ///         lines.extend_from_slice(b"one more apple\n");
    ///         lines
    ///     })
    ///     .await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn update_with<V: Into<Value>>(
        &self,
        pk: impl AsRef<str>,
        sk: impl AsRef<str>,
        resolver: &(impl Resolver + Sync),
        change: impl FnOnce(Value) -> V + Send,
    ) -> Result<Value, Error> {
        let mut change = Some(change);
        let mut merge = |_is_first: bool, values: &[Value]| match change.take() {
            Some(change) => Some(change(merged(resolver, values)).into()),
            None => (values.len() > 1).then(|| resolver.resolve(values)),
        };
        self.drive(pk.as_ref(), sk.as_ref(), &mut merge).await
    }

    /// Merges an item's concurrent values, if it has several. Returns the item's final value.
    ///
    /// # Errors
    /// As [`update`](Self::update).
    ///
    /// ```no_run
    /// # async fn example(bucket: k2v_client::Bucket) -> Result<(), k2v_client::Error> {
    /// use k2v_client::LastBy;
    /// bucket.resolve("notes", "today", &LastBy(|data: &[u8]| data.len())).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn resolve(
        &self,
        pk: impl AsRef<str>,
        sk: impl AsRef<str>,
        resolver: &(impl Resolver + Sync),
    ) -> Result<Value, Error> {
        let mut merge =
            |_is_first: bool, values: &[Value]| (values.len() > 1).then(|| resolver.resolve(values));
        self.drive(pk.as_ref(), sk.as_ref(), &mut merge).await
    }

    async fn drive(
        &self,
        pk: &str,
        sk: &str,
        merge: &mut (dyn FnMut(bool, &[Value]) -> Option<Value> + Send),
    ) -> Result<Value, Error> {
        let mut update = Update::default();
        loop {
            let item = match self.read_item(pk, sk).await {
                Ok(item) => Some(item),
                Err(Error::NoSuchKey(_)) => None,
                Err(error) => return Err(error),
            };
            match update.on_read(item, merge) {
                UpdateStep::Write { value, token } => self.replace(pk, sk, value, token.as_ref()).await?,
                UpdateStep::Done(value) => return Ok(value),
                UpdateStep::GiveUp { rounds } => return Err(Error::StillConflicting { rounds }),
            }
        }
    }

    /// Writes or deletes. The next read finds and merges any duplicates from retries.
    async fn replace(
        &self,
        pk: &str,
        sk: &str,
        value: Value,
        token: Option<&CausalityToken>,
    ) -> Result<(), Error> {
        let call = match (value, token) {
            (Value::Data(data), token) => Call::insert_item(&self.name, pk, sk, data, token)?,
            (Value::Tombstone, Some(token)) => Call::delete_item(&self.name, pk, sk, token)?,
            // Without a token there is no item: nothing to delete.
            (Value::Tombstone, None) => return Ok(()),
        };
        self.client.send(&call.tolerating_duplicates()).await?.nothing()
    }
}

/// Merges any number of values into one.
fn merged(resolver: &impl Resolver, values: &[Value]) -> Value {
    match values {
        [] => Value::Tombstone,
        [single] => single.clone(),
        [_, _, ..] => resolver.resolve(values),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn item(values: &[&str]) -> Option<Item> {
        Some(Item { token: "tok".into(), values: values.iter().map(|&text| text.into()).collect() })
    }

    /// Merges by taking the greatest, as an `update` with that change would.
    fn greatest(is_first: bool, values: &[Value]) -> Option<Value> {
        let greatest = values.iter().cloned().chain([Value::from("m")]).max();
        (is_first || values.len() > 1).then_some(greatest).flatten()
    }

    fn check(update: &mut Update, read: Option<Item>, expected: &UpdateStep) {
        assert_eq!(&update.on_read(read, &mut greatest), expected);
    }

    fn write(value: &str, token: Option<&str>) -> UpdateStep {
        UpdateStep::Write { value: value.into(), token: token.map(CausalityToken::from) }
    }

    #[test]
    fn an_item_is_created_then_seen() {
        let mut update = Update::default();
        check(&mut update, None, &write("m", None));
        check(&mut update, item(&["m"]), &UpdateStep::Done("m".into()));
    }

    #[test]
    fn siblings_that_appear_are_merged_until_none_are_left() {
        let mut update = Update::default();
        check(&mut update, item(&["a"]), &write("m", Some("tok")));
        check(&mut update, item(&["m", "z"]), &write("z", Some("tok")));
        check(&mut update, item(&["z"]), &UpdateStep::Done("z".into()));
    }

    #[test]
    fn a_successor_of_our_value_is_left_alone() {
        let mut update = Update::default();
        check(&mut update, item(&["a"]), &write("m", Some("tok")));
        check(&mut update, item(&["b"]), &UpdateStep::Done("b".into()));
    }

    #[test]
    fn nothing_is_written_if_nothing_would_change() {
        check(&mut Update::default(), item(&["z"]), &UpdateStep::Done("z".into()));
        let mut delete = |_: bool, _: &[Value]| Some(Value::Tombstone);
        assert_eq!(Update::default().on_read(None, &mut delete), UpdateStep::Done(Value::Tombstone));
    }

    #[test]
    fn it_ends_even_if_siblings_appear_for_ever() {
        let mut update = Update::default();
        for _ in 0..limits::UPDATE_ROUNDS_MAX {
            check(&mut update, item(&["a", "b"]), &write("m", Some("tok")));
        }
        check(&mut update, item(&["a", "b"]), &UpdateStep::GiveUp { rounds: limits::UPDATE_ROUNDS_MAX });
    }
}
