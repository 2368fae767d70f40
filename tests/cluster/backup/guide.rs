//! Follows the backup guides on one machine, and on a second machine that replaces it.

use super::repository::{IDENTITY, RECIPIENT};
use crate::guide::{Machine, Step, lone_machine, serves, steps_of};
use troupe_harness::{wait_for_text, wait_until};

pub(crate) const PAGES: &str = concat!(
    include_str!("../../../docs/how-to/back-up.md"),
    include_str!("../../../docs/how-to/check-backup.md"),
    include_str!("../../../docs/how-to/restore.md"),
    include_str!("../../../docs/how-to/undelete-bucket.md"),
    include_str!("../../../docs/how-to/lost-site.md"),
);

fn started(number: usize) -> Machine {
    let machine = lone_machine(number);
    machine.shim("chown", "#!/bin/sh\n");
    machine.shim(
        "age-keygen",
        &format!(
            "#!/bin/sh\nif [ $1 = -y ]; then echo {RECIPIENT}; else echo {IDENTITY} >$2; fi\n"
        ),
    );
    machine.run("sed 's/ server$/& --single-node/' troupe.service >/etc/systemd/system/troupe.service; systemctl start troupe");
    serves(&machine);
    machine
}

fn k2v(machine: &Machine, key: &str, options: &str, target: &str) -> String {
    machine.run(&format!(
        "curl --silent --noproxy '*' --aws-sigv4 aws:amz:garage:k2v --user {key} --header 'x-amz-content-sha256: UNSIGNED-PAYLOAD' \
         {options} \"http://$ADDRESS:3904/data{target}\""
    ))
}

#[test]
fn the_guides_bring_back_a_partition_a_bucket_and_a_site() {
    let old = started(10);
    let new = started(11);
    old.run(
        "troupe bucket create data; troupe key create app; troupe bucket allow data --read --write --key app",
    );
    let key = old
        .run("troupe key info app --show-secret -q")
        .trim()
        .to_owned();
    let read = |machine| k2v(machine, &key, "", "/ann?sort_key=first");
    k2v(
        &old,
        &key,
        "--request PUT --data hello",
        "/ann?sort_key=first",
    );
    let mut before = String::new();
    for Step { place, script } in steps_of(PAGES) {
        let script = script.replace("20m ago", &before);
        let newest = "troupe backup restore /var/backups/troupe --bucket data --identity backup.key --dry-run || true";
        match place {
            "a machine that backs up" => _ = old.run(&script),
            "a machine with a backup" => {
                let plan = wait_for_text("The backup of ", || old.run(newest));
                plan.split(' ').nth(3).unwrap().clone_into(&mut before);
                old.run(&script);
            }
            "a machine that lost items" | "a machine that lost a bucket" => {
                k2v(
                    &old,
                    &key,
                    r#"--data '[{"partitionKey":"ann"}]'"#,
                    "?delete=",
                );
                if place.ends_with("bucket") {
                    old.run("troupe bucket delete data --yes");
                }
                assert_ne!(read(&old), "hello");
                old.run(&script);
                assert_eq!(read(&old), "hello");
            }
            "a new site" => {
                // A write that only the very last backup holds.
                k2v(
                    &old,
                    &key,
                    "--request PUT --data last",
                    "/bob?sort_key=first",
                );
                wait_until("all is shipped", || {
                    let plan = old.run(&newest.replace("--dry-run", "--dry-run -o json"));
                    if plan.contains("\"unchanged\": 2") {
                        Ok(())
                    } else {
                        Err(plan)
                    }
                });
                old.run(&format!(
                    "systemctl stop troupe; cp backup.key {0}/copied; cp -a /var/backups/ {0}/var",
                    new.root.path().display()
                ));
                new.run(&script);
            }
            other => panic!("there is no place `{other}`"),
        }
    }
    assert_eq!(read(&new), "hello");
}
