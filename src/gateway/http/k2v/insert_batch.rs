//! InsertBatch: writes several items. The whole batch is validated before anything is written, and
//! the items of each shard are written atomically. A batch with a condition is sent to its
//! partition's leader as a transaction, and is applied completely or not at all.

use super::expiry::requested_expiry;
use super::garage_tokens::write_context;
use super::hang_up::despite_hang_up;
use super::idempotency_key::idempotency;
use super::item_version::ItemVersion;
use super::quotas::{self, LimitedCaller};
use super::request::{Nullable, Text, parse_list};
use super::rules::decoded_value;
use super::seconds::Seconds;
use super::service::{Admitted, CallResult, Service, json_ok};
use super::transactor::{set_if, transaction_of, with_failed_items};
use crate::http::error::ApiError;
use crate::http::grant::Grant;
use crate::http::json::push_list;
use crate::http::limits::BATCH_ITEMS_MAX;
use crate::http::preconditions::parse_condition;
use actix_web::HttpResponse;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use troupe_base::cluster_time::ClusterTime;
use troupe_base::ids::{Partition, ShardIndex, SortKey};
use troupe_base::limits::{CONDITIONAL_ITEMS_MAX, PAGE_ITEMS_MAX};
use troupe_causality::{Context, Expiry, TokenKey, Value};
use troupe_data_plane::quota::WriteDemand;
use troupe_quorum::message::transaction::{ItemAction, ItemOperation, Transaction};
use troupe_shard::{BatchPart, Condition, ItemWrite, WriteError, WrittenVersion};

pub(super) async fn serve(
    service: &Service,
    request: &Admitted<'_>,
) -> Result<CallResult, ApiError> {
    let tokens = request.control.token_key.clone();
    let now = service.replicas.time().now();
    let key = tokens.clone();
    let bytes_max = service.value_bytes_max;
    let id = request.query.id.as_deref().map(str::to_owned);
    let parse = move |body: &[u8], grant: &Grant| {
        parse_insert_batch(body, id.as_deref(), grant, &key, bytes_max, now)
    };
    let PlainBatch { writes, order } = match request.parse(parse).await? {
        InsertBatch::Plain(batch) => batch,
        InsertBatch::Conditional(transaction) => {
            return serve_conditional(service, request, transaction);
        }
    };

    if writes.is_empty() {
        request.count(None);
    }
    let mut parts = Vec::with_capacity(writes.len());
    for (shard, writes) in writes {
        writes
            .iter()
            .for_each(|write| request.count(Some(&write.partition)));
        parts.push(BatchPart {
            shard,
            writes: Arc::new(writes),
        });
    }

    let replicas = service.replicas.clone();
    let control = service.control.clone();
    let grant = request.grant.clone();
    let layout = request.control.layout.clone();
    let wants_tokens = request.query.has_tokens;
    let rewrites = request.admit_rewrites()?;
    let is_metered = rewrites.is_some();
    CallResult::later(async move {
        let admitted = replicas.admit(&parts).await?;
        let demand = || WriteDemand::of_writes(parts.iter().flat_map(|part| part.writes.iter()));
        let room = quotas::reserve(LimitedCaller::of(&grant, &control), &replicas, demand).await?;
        let replicas = replicas.within(room.as_ref());
        let answered = if wants_tokens {
            parts.clone()
        } else {
            Vec::new()
        };

        let written = async {
            // Check all shards before writing to any, so that a foreseeable rejection leaves
            // nothing stored.
            if parts.len() > 1 {
                replicas.check_all(&layout, &parts).await?;
            }

            // Register the batch, because a backup must contain all of its items or none. A single
            // item is atomic anyway.
            let running = match parts.first() {
                Some(part) if order.len() > 1 => {
                    Some(replicas.begin_batch(part.writes[0].partition.bucket).await)
                }
                Some(_) | None => None,
            };
            // Check again, because the permission may have expired or been revoked during the waits
            // above.
            grant.check(&control)?;

            let is_batch = running.is_some();
            let write = async move {
                let _admitted = admitted;
                let results = replicas
                    .write_all(&layout, parts, wants_tokens || is_metered)
                    .await;
                if let Some(rewrites) = rewrites {
                    // Charge for the parts that were stored, even if another part failed.
                    rewrites.count(results.iter().flatten().flatten());
                }

                let item_versions = result_of_parts(results)?;
                if running.is_some_and(|batch| replicas.was_cut_off(&batch)) {
                    return Err(ApiError::BatchCutOff);
                }
                Ok(item_versions)
            };
            if is_batch || is_metered {
                despite_hang_up(write)
                    .await
                    .ok_or(ApiError::PartlyWritten)?
            } else {
                write.await
            }
        };
        let item_versions = quotas::end_reservation(room, written.await)?;

        if !wants_tokens {
            return Ok(HttpResponse::NoContent().finish());
        }
        // Only a faulty peer sends too few item versions.
        let body = versions(&order, &answered, &item_versions, &tokens)
            .await
            .ok_or(ApiError::PartlyWritten)?;
        Ok(json_ok(body))
    })
}

fn serve_conditional(
    service: &Service,
    request: &Admitted<'_>,
    mut transaction: Arc<Transaction>,
) -> Result<CallResult, ApiError> {
    request.grant.require_read()?;
    // Without a signed body, the holder of a presigned URL could replace values that it has not
    // seen.
    if request.is_body_open {
        return Err(ApiError::ConditionalBatch {
            rule: "be signed: presign the URL with the hash of its body",
        });
    }

    for _ in transaction.operations() {
        request.count(Some(&transaction.partition));
    }

    let transactor = service.transactor(request, &request.grant);
    let tokens = request.control.token_key.clone();
    let wants_tokens = request.query.has_tokens;
    CallResult::later(async move {
        let outcome = transactor.run(&mut transaction).await;
        let (results, _) =
            outcome.map_err(|error| with_failed_items(error, &transaction.partition, &tokens))?;

        if !wants_tokens {
            return Ok(HttpResponse::NoContent().finish());
        }
        let mut body = Vec::new();
        push_list(
            &mut body,
            transaction.operations().iter().zip(results),
            |out, (operation, result)| {
                let WrittenVersion { context, etag, .. } = result.item_version;
                out.push(b'{');
                ItemVersion::seal(
                    transaction.partition.hash,
                    &operation.sort_key,
                    &context,
                    etag,
                    &tokens,
                )
                .push_fields(out);
                out.push(b'}');
            },
        );
        Ok(json_ok(body))
    })
}

/// A validated InsertBatch request.
#[derive(Debug)]
pub enum InsertBatch {
    /// No item has a condition.
    Plain(PlainBatch),
    /// At least one item has a condition, so the batch runs as a transaction.
    Conditional(Arc<Transaction>),
}

/// A batch without conditions.
#[derive(Debug, Default)]
pub struct PlainBatch {
    /// The writes of each shard, in the client's order.
    writes: BTreeMap<ShardIndex, Vec<ItemWrite>>,
    /// The shard of each item, in request order. Used to list the response's entries in the same
    /// order.
    order: Vec<ShardIndex>,
}

/// One write of an InsertBatch request. Unknown fields are rejected, because a write with a
/// misspelt `v` would delete the item.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct InsertItem<'b> {
    /// The partition key.
    #[serde(borrow)]
    pk: Text<'b>,
    /// The sort key.
    #[serde(borrow)]
    sk: Text<'b>,
    /// The causality token of the values to replace. Cannot be combined with `if`.
    #[serde(borrow, default)]
    ct: Option<Text<'b>>,
    /// The value in standard base64 with padding, or `null` to delete the item. In a batch with a
    /// condition, every item must have this field.
    #[serde(borrow, default)]
    v: Nullable<Text<'b>>,
    /// A condition: `absent`, `exists`, or the ETag that the item must have.
    #[serde(borrow, default, rename = "if")]
    condition: Option<Text<'b>>,
    /// The number of seconds after which the value expires. Not allowed in a deletion.
    ttl: Option<Seconds>,
    /// The Unix time at which the value expires. Not allowed together with `ttl`, or in a deletion.
    expires: Option<Seconds>,
}

/// Parses and validates the body of an InsertBatch request. `id` is the request's idempotency key,
/// and TTLs are counted from `now`.
pub fn parse_insert_batch(
    body: &[u8],
    id: Option<&str>,
    grant: &Grant,
    tokens: &TokenKey,
    value_bytes_max: usize,
    now: ClusterTime,
) -> Result<InsertBatch, ApiError> {
    let items: Vec<InsertItem<'_>> = parse_list(body, BATCH_ITEMS_MAX)?;
    let is_conditional = items.iter().any(|item| item.condition.is_some());
    if is_conditional {
        check_conditional(&items)?;
    } else if id.is_some() {
        return Err(ApiError::IdWithoutCondition);
    }

    let mut batch = PlainBatch::default();
    let mut operations = Vec::new();
    let mut last: Option<Partition> = None;
    for (at, item) in items.iter().enumerate() {
        let in_element = |cause: ApiError| cause.in_element(at, items.len());

        // Consecutive items usually have the same partition key, so reuse its hash.
        let partition = match last.take() {
            Some(last) if last.key.as_str() == item.pk.0 => last,
            Some(_) | None => grant.partition(&item.pk.0).map_err(in_element)?,
        };
        let sort_key = SortKey::new(&item.sk.0).map_err(|error| in_element(error.into()))?;

        let condition = item
            .condition
            .as_ref()
            .map(|text| parse_condition(&text.0))
            .transpose()
            .map_err(in_element)?;
        let expiry = requested_expiry(item.ttl, item.expires, || now).map_err(in_element)?;
        let value = value(&item.v, expiry, value_bytes_max).map_err(in_element)?;
        let context = match &item.ct {
            Some(_) if condition.is_some() => return Err(in_element(ApiError::TokenAndCondition)),
            Some(token) => write_context(tokens, partition.hash, &sort_key, &token.0, &value)
                .map_err(in_element)?,
            None => Context::empty(),
        };

        let write = ItemWrite {
            sort_key,
            context,
            value,
            partition: partition.clone(),
        };
        if is_conditional {
            operations.push(operation(write, condition));
        } else {
            batch.order.push(partition.shard());
            batch
                .writes
                .entry(partition.shard())
                .or_default()
                .push(write);
        }
        last = Some(partition);
    }

    let Some(partition) = last.filter(|_| is_conditional) else {
        return Ok(InsertBatch::Plain(batch));
    };
    let once = idempotency(id, grant.key(), partition.hash, &[b"InsertBatch", body])?;
    Ok(InsertBatch::Conditional(transaction_of(
        partition, once, operations,
    )))
}

/// Converts one write of a conditional batch into a transaction operation. A write with a condition
/// replaces all values of the item. A write without one replaces only the values that its causality
/// token covers.
fn operation(write: ItemWrite, condition: Option<Condition>) -> ItemOperation {
    let ItemWrite {
        sort_key,
        context,
        value,
        ..
    } = write;
    match condition {
        Some(condition) => set_if(sort_key, condition, value),
        None => ItemOperation {
            sort_key,
            condition,
            wants_values: false,
            action: Some(ItemAction::Insert(context, value)),
        },
    }
}

fn check_conditional(items: &[InsertItem<'_>]) -> Result<(), ApiError> {
    let mut sort_keys = BTreeSet::new();
    if items.len() > CONDITIONAL_ITEMS_MAX {
        Err(ApiError::TooManyElements {
            elements_max: CONDITIONAL_ITEMS_MAX,
        })
    } else if items.iter().any(|item| item.pk != items[0].pk) {
        Err(ApiError::ConditionalBatch {
            rule: "name a single partition, because conditional writes are atomic only within one \
                 partition",
        })
    } else if !items.iter().all(|item| sort_keys.insert(&item.sk.0)) {
        Err(ApiError::ConditionalBatch {
            rule: "name each item once",
        })
    } else if items.iter().any(|item| item.v == Nullable::Absent) {
        Err(ApiError::ConditionalBatch {
            rule: "have 'v' in every item: the value, or null to delete",
        })
    } else {
        Ok(())
    }
}

/// Builds the response body `[{"ct":…,"etag":…},…]`, with the causality token and ETag of each
/// written item in request order. `item_versions` has one list for each element of `parts`. Returns
/// `None` if a list has fewer entries than its part has writes.
async fn versions(
    order: &[ShardIndex],
    parts: &[BatchPart],
    item_versions: &[Vec<WrittenVersion>],
    tokens: &TokenKey,
) -> Option<Vec<u8>> {
    let parts = parts.iter().zip(item_versions);
    let mut by_shard: BTreeMap<_, _> = parts
        .map(|(part, item_versions)| (part.shard, part.writes.iter().zip(item_versions)))
        .collect();

    let mut out = vec![b'['];
    for (at, shard) in order.iter().enumerate() {
        if at > 0 && at.is_multiple_of(PAGE_ITEMS_MAX) {
            tokio::task::yield_now().await;
        }
        let (write, WrittenVersion { context, etag, .. }) = by_shard.get_mut(shard)?.next()?;
        out.extend_from_slice(if at > 0 { b",{" } else { b"{" });
        ItemVersion::seal(
            write.partition.hash,
            &write.sort_key,
            context,
            *etag,
            tokens,
        )
        .push_fields(&mut out);
        out.push(b'}');
    }
    out.push(b']');
    Some(out)
}

/// Combines the per-shard results of a batch. If a shard failed, returns its error only if it is
/// certain that no shard stored anything, and `PartlyWritten` otherwise.
fn result_of_parts(
    parts: Vec<Result<Vec<WrittenVersion>, WriteError>>,
) -> Result<Vec<Vec<WrittenVersion>>, ApiError> {
    let is_stored_nowhere = parts.iter().all(|part| {
        part.as_ref()
            .is_err_and(WriteError::is_certainly_not_stored)
    });
    let item_versions: Result<_, WriteError> = parts.into_iter().collect();
    item_versions.map_err(|error| {
        if is_stored_nowhere {
            error.into()
        } else {
            ApiError::PartlyWritten
        }
    })
}

fn value(
    base64: &Nullable<Text<'_>>,
    expiry: Option<Expiry>,
    bytes_max: usize,
) -> Result<Value<'static>, ApiError> {
    let Nullable::Given(base64) = base64 else {
        return if expiry.is_some() {
            Err(ApiError::ExpiringDeletion)
        } else {
            Ok(Value::Tombstone)
        };
    };
    decoded_value(&base64.0, expiry, bytes_max)
}

#[cfg(test)]
mod tests {
    use super::*;
    use troupe_base::ids::{BucketId, KeyError};
    use troupe_causality::{Item, TokenError};
    use troupe_shard::UnknownCause;
    use troupe_store::committer::PersistError;

    fn parse(body: &str) -> Result<PlainBatch, ApiError> {
        let grant = Grant::unrestricted(BucketId([0; 32]));
        let tokens = TokenKey::new(&[1; 32]);
        match parse_insert_batch(
            body.as_bytes(),
            None,
            &grant,
            &tokens,
            4,
            ClusterTime::default(),
        )? {
            InsertBatch::Plain(batch) => Ok(batch),
            InsertBatch::Conditional(_) => panic!("{body} has no condition"),
        }
    }

    fn check_refused(body: &str, is_expected: fn(&ApiError) -> bool) {
        let error = parse(body).unwrap_err();
        assert!(is_expected(&error), "{body}: {error}");
    }

    #[actix_rt::test]
    async fn sealing_many_tokens_lets_other_tasks_run() {
        let body = vec![r#"{"pk":"p","sk":"a"}"#; 2 * PAGE_ITEMS_MAX + 1].join(",");
        let PlainBatch { writes, order } = parse(&format!("[{body}]")).unwrap();
        let parts: Vec<_> = writes
            .into_iter()
            .map(|(shard, writes)| BatchPart {
                shard,
                writes: Arc::new(writes),
            })
            .collect();
        let item_version = |_| WrittenVersion {
            context: Context::empty(),
            etag: Item::empty().etag(),
            rewritten_bytes: 0,
        };
        let item_versions = [order.iter().map(item_version).collect::<Vec<_>>()];
        let tokens = TokenKey::new(&[1; 32]);
        let mut sealed = std::pin::pin!(versions(&order, &parts, &item_versions, &tokens));
        let mut polls = 0;
        let counted = std::future::poll_fn(|cx| {
            polls += 1;
            sealed.as_mut().poll(cx)
        });
        assert!(counted.await.is_some());
        assert_eq!(polls, 3);
    }

    #[test]
    fn missing_and_null_are_the_same() {
        let writes =
            parse(r#"[{"pk":"p","sk":"a"},{"pk":"p","sk":"b","ct":null,"v":null,"limit":null}]"#)
                .unwrap();
        let writes: Vec<_> = writes.writes.into_values().flatten().collect();
        assert_eq!(writes.len(), 2);
        assert!(writes.iter().all(|write| write.value == Value::Tombstone));
        assert!(writes.iter().all(|write| write.context == Context::empty()));
    }

    #[test]
    fn an_empty_batch_is_nothing_to_write() {
        assert!(parse("[]").unwrap().writes.is_empty());
        assert!(matches!(parse(""), Err(ApiError::Json(_))));
        assert!(matches!(parse("{}"), Err(ApiError::Json(_))));
        assert!(matches!(parse(r#"[{"pk":"p"}]"#), Err(ApiError::Json(_))));
    }

    #[test]
    fn one_bad_element_refuses_the_batch_and_is_named() {
        let error = parse(r#"[{"pk":"p","sk":"a"},{"pk":"p","sk":""}]"#).unwrap_err();
        assert_eq!(
            error.to_string(),
            "element 1 of the list, counted from 0: a sort key may not be empty"
        );
        check_refused(r#"[{"pk":"","sk":"a"}]"#, |e| {
            matches!(e, ApiError::Key(KeyError::Empty(_)))
        });
        let long = "k".repeat(1025);
        check_refused(&format!(r#"[{{"pk":"p","sk":"{long}"}}]"#), |e| {
            matches!(e, ApiError::Key(KeyError::TooLong { .. }))
        });
        check_refused(r#"[{"pk":"p","sk":"a","ct":"AAAA"}]"#, |e| {
            matches!(e, ApiError::Token(TokenError::Malformed))
        });
        check_refused(r#"[{"pk":"p","sk":"a","v":"YQ"}]"#, |e| {
            matches!(e, ApiError::Base64)
        });
        check_refused(r#"[{"pk":"p","sk":"a","v":"-_-_"}]"#, |e| {
            matches!(e, ApiError::Base64)
        });
        check_refused(r#"[{"pk":"p","sk":"a","v":"YWFhYWE="}]"#, |e| {
            matches!(e, ApiError::ValueTooLarge { bytes_max: 4 })
        });
        check_refused(r#"[{"pk":"p","sk":"a","v":"YWFhYWFhYWFh"}]"#, |e| {
            matches!(e, ApiError::ValueTooLarge { bytes_max: 4 })
        });
    }

    #[test]
    fn the_same_key_twice_makes_two_writes_in_order() {
        let writes =
            parse(r#"[{"pk":"p","sk":"a","v":"YQ=="},{"pk":"p","sk":"a","v":"Yg=="}]"#).unwrap();
        let values: Vec<_> = writes
            .writes
            .into_values()
            .flatten()
            .map(|write| write.value)
            .collect();
        assert_eq!(
            values,
            [Value::Bytes(b"a"[..].into()), Value::Bytes(b"b"[..].into())]
        );
    }

    #[test]
    fn a_batch_is_only_said_to_be_refused_if_no_part_was_stored() {
        let refused = || Err(WriteError::TooManyConcurrentValues { max: 1 });
        let full = || Err(PersistError::Fenced.into());
        let unknown = || Err(WriteError::Unknown(UnknownCause::Timeout));
        assert!(result_of_parts(vec![Ok(vec![]), Ok(vec![])]).is_ok());
        assert!(matches!(
            result_of_parts(vec![refused(), full()]),
            Err(ApiError::Write(WriteError::TooManyConcurrentValues { .. }))
        ));
        assert!(matches!(
            result_of_parts(vec![Ok(vec![]), refused()]),
            Err(ApiError::PartlyWritten)
        ));
        assert!(matches!(
            result_of_parts(vec![full(), unknown()]),
            Err(ApiError::PartlyWritten)
        ));
    }
}
