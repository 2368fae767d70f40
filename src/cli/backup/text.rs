//! Formats the results of `troupe backup` as text.

use super::values;
use crate::report::{or_dash, table};
use troupe_backup::{
    BackupSpan, BackupTime, CreatedBackup, KeyBound, KeyGap, ListedItem, MissingExtent,
    MissingPart, ObjectFault, Pruned, RestoreCounts, RestoreOptions, RestoreReport, Verification,
};
use troupe_config::{Bytes, duration};

/// The maximum number of faulty objects or skipped parts that the text output lists. `-o json`
/// lists all of them.
const FAULTS_SHOWN_MAX: usize = 100;

pub(super) fn created(backup: &CreatedBackup) -> String {
    let CreatedBackup {
        time,
        buckets,
        items,
        ..
    } = backup;
    let protection = match (backup.encrypted, backup.secrets) {
        (true, _) => "It is encrypted.",
        (false, true) => "It is not encrypted, and holds the secrets of access keys.",
        (false, false) => {
            "It is not encrypted, so it lacks the secrets of access keys. --recipient or --plaintext-secrets adds them."
        }
    };
    let items = counted(*items, "item");
    let buckets = counted(*buckets as u64, "bucket");
    format!(
        "The backup of {time} is complete: {items} in {buckets}, {} uploaded.\n{protection}",
        Bytes(backup.uploaded_bytes)
    )
}

pub(super) fn spans(spans: &[BackupSpan]) -> String {
    let Some(newest) = spans.last().map(|span| span.to) else {
        return "The repository has no complete backup.".to_owned();
    };

    let word = |is_so| if is_so { "yes" } else { "no" }.to_owned();
    let rows = spans.iter().map(|span| {
        let mut row = vec![
            span.from.to_string(),
            span.to.to_string(),
            span.backups.to_string(),
        ];
        match span.buckets {
            None => row.push("damaged".to_owned()),
            Some(buckets) => {
                let which = if span.all_buckets { "all" } else { "some" };
                row.extend([
                    format!("{buckets} ({which})"),
                    word(span.encrypted),
                    word(span.secrets),
                ]);
            }
        }
        row
    });

    format!(
        "{}\n\nThe newest backup was made {}. While nothing changes, a continuous backup adds one every two minutes.",
        table(
            &["From", "To", "Backups", "Buckets", "Encrypted", "Secrets"],
            rows
        ),
        ago(newest)
    )
}

pub(super) fn verified(found: &Verification, has_identity: bool) -> String {
    let mut text = format!(
        "Read {} of {}, {}.\n",
        counted(found.objects, "object"),
        counted(found.backups, "backup"),
        Bytes(found.bytes)
    );

    if found.errors.is_empty() {
        text += "No object is damaged or missing.\n";
    } else {
        let rows = found.errors.iter().take(FAULTS_SHOWN_MAX).map(|fault| {
            vec![
                fault.object.clone(),
                fault.fault.to_owned(),
                fault.backups.to_string(),
                or_dash(fault.from),
                or_dash(fault.to),
            ]
        });
        text += &format!(
            "\n{}\n\n",
            table(&["Object", "Fault", "Backups affected", "From", "To"], rows)
        );
        if found.errors.len() > FAULTS_SHOWN_MAX {
            text += &format!("These are the first of {} faults.\n", found.errors.len());
        }
        for advice in advice(&found.errors) {
            text += advice;
            text += "\n";
        }
    }

    if let Some(newest) = found.newest_intact {
        text += &format!(
            "The newest intact backup is of {newest}, {}.\n",
            ago(newest)
        );
    }
    if let Some((time, bucket)) = found.all_as_of.zip(found.stalest_bucket.as_ref())
        && found.all_as_of != found.newest_intact
    {
        text += &format!(
            "The bucket {bucket} is the most out of date: its newest backup is from {time}, {}.\n",
            ago(time)
        );
    }
    if !has_identity {
        text += "Only checksums were compared. For encrypted backups, --identity also proves who wrote them.\n";
    }
    text
}

/// Returns advice for the faults that a verification has found, with the harmless steps first. Only
/// damaged objects should ever be moved out of the repository.
fn advice(errors: &[ObjectFault]) -> Vec<&'static str> {
    let is_marker = |fault: &ObjectFault| fault.object == "repository";
    let has = |kind| {
        errors
            .iter()
            .any(|fault| fault.fault == kind && !is_marker(fault))
    };

    let mut advice = Vec::new();
    if has(ObjectFault::NOT_AUTHENTIC) {
        advice.push(
            "Objects that are not authentic are undamaged: keep them. Most likely --identity \
             lacks their key, or they are not encrypted. Its file can hold several keys. If the \
             keys are right, somebody else has written to the repository.",
        );
    }
    if has(ObjectFault::OTHER_FORMAT) {
        advice.push(
            "Objects of another format are undamaged: keep them, and use the version of `troupe` \
             that wrote them.",
        );
    }
    if errors.iter().any(is_marker) {
        advice.push(
            "No restore needs the object `repository`. The cluster that made these backups writes \
             it again with its next one.",
        );
    }

    if has(ObjectFault::DAMAGED) || has(ObjectFault::MISSING) {
        advice.push(
            "Check that the repository was copied whole, and take damaged or missing objects from \
             another copy if you have one.",
        );
        if has(ObjectFault::DAMAGED) {
            advice.push("Move those that stay damaged out of the repository, and keep them.");
        }
        advice.push(
            "Then restart the node that ships the continuous backup, or run `troupe backup \
             create`: either uploads again what the cluster still holds. A backup that still \
             lacks an object after that is partly lost. To accept the loss, give --since with a \
             time after the last such backup. `troupe backup restore --skip-damaged` restores the \
             rest of such a backup.",
        );
    }
    advice
}

pub(super) fn pruned(pruned: &Pruned, is_dry_run: bool) -> String {
    let verb = if is_dry_run {
        "Would delete"
    } else {
        "Deleted"
    };
    let oldest = pruned
        .oldest
        .map_or_default(|time| format!(", the oldest of {time}"));
    let deleted = counted(pruned.deleted_backups, "backup");
    let kept = counted(pruned.kept_backups, "backup");
    let bytes = Bytes(pruned.deleted_bytes);
    if !pruned.versioned {
        return format!("{verb} {deleted} and {bytes} of objects. That leaves {kept}{oldest}.");
    }

    let verb = if is_dry_run { "Would hide" } else { "Hid" };
    format!(
        "{verb} {deleted} and {bytes} of objects. That leaves {kept}{oldest}.\n\
         The S3 bucket keeps old versions, so a prune frees no space and erases no data. That needs a lifecycle rule \
         that expires noncurrent versions (at Backblaze: \"Keep only the last version of the file\")."
    )
}

pub(super) fn planned(plan: &RestoreReport, options: &RestoreOptions, lists_items: bool) -> String {
    let distance = duration(plan.requested_time.since(plan.time).as_secs());
    let distance = match options.at {
        _ if plan.selected_time != plan.time => {
            format!(
                "in place of the unreadable backup of {}",
                plan.selected_time
            )
        }
        _ if plan.is_before_loss => {
            format!(
                "the last before the cluster lost data, {distance} old; --at chooses another one"
            )
        }
        Some(_) => format!("{distance} before the time that you gave"),
        None if plan.time.since(plan.requested_time).as_secs() > 60 => {
            "the newest, but dated in the future; --at chooses an earlier one".to_owned()
        }
        None => format!("the newest, {distance} old; --at chooses an earlier one"),
    };

    let rows = plan.buckets.iter().map(|bucket| {
        let RestoreCounts {
            added,
            changed,
            deleted,
            unchanged,
            kept,
            expired,
        } = bucket.items;
        let name = format!("{}{}", bucket.name, if bucket.new { " (new)" } else { "" });
        [name]
            .into_iter()
            .chain(
                [added, changed, deleted, unchanged, kept, expired].map(|count| count.to_string()),
            )
            .collect()
    });
    let head = [
        "Bucket", "Add", "Change", "Delete", "Equal", "Keep", "Expired",
    ];
    let mut text = format!(
        "The backup of {} ({distance}):\n\n{}\n\n",
        plan.time,
        table(&head, rows)
    );

    for bucket in plan
        .buckets
        .iter()
        .filter(|bucket| lists_items && !bucket.listed.is_empty())
    {
        let rows = bucket.listed.iter().map(|ListedItem { item, values }| {
            let [current, restored] = values.as_ref().map_or_default(values::change);
            vec![
                item.action.clone(),
                format!("{:?}", item.partition_key),
                format!("{:?}", item.sort_key),
                current,
                restored,
            ]
        });
        let items = table(
            &["Action", "Partition", "Sort key", "Now", "Restored"],
            rows,
        );
        let written = counted(bucket.items.written(), "item");
        text += &format!(
            "{} of {written} in `{}`:\n\n{items}\n\n",
            bucket.listed.len(),
            bucket.name
        );
    }

    text += &missing(plan);
    text += &left_out(plan);
    let lacks =
        |is_kind: fn(&MissingExtent) -> bool| plan.missing.iter().any(|part| is_kind(&part.extent));
    let lacks_writes = lacks(|extent| matches!(extent, MissingExtent::Writes { .. }));
    let lacks_settings = lacks(|extent| matches!(extent, MissingExtent::Settings));

    if !lacks_writes && plan.buckets.iter().any(|bucket| bucket.items.kept > 0) {
        text += "Items to keep differ from the backup. `--mode replace` would overwrite them.\n";
    }
    let recreates_bucket = options.into.is_none() && plan.buckets.iter().any(|bucket| bucket.new);
    if !lacks_settings && (options.bucket.is_none() || recreates_bucket) {
        text += "Names, permissions, quotas and CORS rules are restored too, where none are set.\n";
    }
    text.extend(
        plan.keys
            .iter()
            .map(|key| format!("Key to create: {key}\n")),
    );
    text.extend(
        plan.grants
            .iter()
            .map(|grant| format!("Permission to give: {grant}\n")),
    );
    (text + &plan.warnings.join("\n")).trim_end().to_owned()
}

pub(super) fn restored(done: &RestoreReport, options: &RestoreOptions) -> String {
    let mut sum = RestoreCounts::default();
    done.buckets.iter().for_each(|bucket| sum += bucket.items);
    let added = counted(sum.added, "item");
    let mut text = format!(
        "Restored the backup of {}: added {added}, changed {}, deleted {}.\n",
        done.time, sum.changed, sum.deleted
    );
    if let Some(name) = &options.into {
        text += &format!(
            "No key may use the new bucket yet: `troupe bucket allow {name} --read --key KEY`.\n"
        );
    }
    if sum.kept > 0 {
        text += &format!(
            "Kept {} with other values than in the backup.\n",
            counted(sum.kept, "item")
        );
    }
    text + &missing(done) + &left_out(done) + &done.warnings.join("\n")
}

/// Says how many expiring items and jobs a restore leaves out, if there are any.
fn left_out(report: &RestoreReport) -> String {
    match report
        .buckets
        .iter()
        .map(|bucket| bucket.left_out)
        .sum::<u64>()
    {
        0 => String::new(),
        count => format!(
            "Expiring items and jobs are left out ({}), so that ended sessions stay ended and finished jobs do not \
             run again. --restore-expiring-and-jobs restores them too.\n",
            counted(count, "item")
        ),
    }
}

/// Lists the parts of the backup that a restore skips, and explains the effect on the items.
/// Returns an empty string if the restore is complete.
fn missing(report: &RestoreReport) -> String {
    if report.missing.is_empty() {
        return String::new();
    }

    let mut text =
        "These parts of the backup are skipped, because their objects are damaged or missing:\n\n"
            .to_owned();
    let rows = report
        .missing
        .iter()
        .take(FAULTS_SHOWN_MAX)
        .map(missing_row);
    text += &table(&["Bucket", "Missing", "Objects"], rows);
    text += "\n\n";
    if report.missing.len() > FAULTS_SHOWN_MAX {
        let parts = report.missing.len();
        text += &format!("These are the first of {parts} parts. `-o json` lists all.\n");
    }

    text += "An item whose state in the backup is unknown is neither overwritten nor deleted.\n";
    for bucket in report.buckets.iter().filter(|it| it.possibly_stale > 0) {
        text += &format!(
            "In `{}`, {} may be out of date, or may have been deleted by a missing write.\n",
            bucket.name,
            counted(bucket.possibly_stale, "added item")
        );
    }
    text
}

fn missing_row(part: &MissingPart) -> Vec<String> {
    let key = |bound: &KeyBound| {
        let partition = bound.partition_key.as_str();
        format!("({partition:?}, {:?})", bound.sort_key.as_str())
    };
    let extent = match &part.extent {
        MissingExtent::Items(KeyGap { after, before }) => match (after, before) {
            (Some(after), Some(before)) => {
                format!("items after {} and before {}", key(after), key(before))
            }
            (Some(after), None) => format!("items after {}", key(after)),
            (None, Some(before)) => format!("items before {}", key(before)),
            (None, None) => "all items of the scan".to_owned(),
        },
        MissingExtent::Writes { from, to } => match from {
            Some(from) => format!("writes from {from} to {to}"),
            None => format!("writes from the scan to {to}"),
        },
        MissingExtent::Settings => {
            "access keys, permissions, quotas, CORS rules and some names".to_owned()
        }
    };

    let objects = match &part.objects[..] {
        [first, others @ ..] if !others.is_empty() => format!("{first} and {} more", others.len()),
        objects => objects.concat(),
    };
    let bucket = part.bucket.as_deref().unwrap_or("(all)");
    vec![bucket.to_owned(), extent, objects]
}

fn ago(time: BackupTime) -> String {
    match time.since(BackupTime::now()).as_secs() {
        0..5 => format!("{} ago", duration(BackupTime::now().since(time).as_secs())),
        ahead => format!("{} ahead of this machine's clock", duration(ahead)),
    }
}

fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_damaged_object_of_a_backup_is_to_be_moved_out() {
        for (object, fault, is_moved) in [
            ("items/1", ObjectFault::DAMAGED, true),
            ("items/1", ObjectFault::MISSING, false),
            ("items/1", ObjectFault::NOT_AUTHENTIC, false),
            ("items/1", ObjectFault::OTHER_FORMAT, false),
            ("repository", ObjectFault::DAMAGED, false),
        ] {
            let advice = advice(&[ObjectFault {
                object: object.to_owned(),
                fault,
                backups: 1,
                from: None,
                to: None,
            }]);
            let place = advice.iter().position(|step| step.starts_with("Move"));
            assert!(!advice.is_empty(), "{object}, {fault}");
            assert_eq!(place, is_moved.then_some(1), "{advice:?}");
        }
    }
}
