//! Runs the exact commands of the operator's guides in docs/how-to. Each machine is simulated by a
//! directory with its own addresses, and `systemctl.sh` stands in for systemd.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::{Command, Stdio};
use troupe_harness::{ClusterPermit, Home, binary, wait_until};

/// The guides, in the order in which one cluster goes through them.
const PAGES: &str = concat!(
    include_str!("../../docs/how-to/three-machines.md"),
    include_str!("../../docs/how-to/monitor.md"),
    include_str!("../../docs/how-to/replace-node.md"),
    include_str!("../../docs/how-to/upgrade.md"),
    include_str!("../../docs/how-to/snapshots.md"),
    include_str!("../../docs/how-to/single-node.md"),
    include_str!("../../docs/how-to/commands.md"),
    include_str!("../../docs/how-to/manual-cluster.md"),
    include_str!("../../docs/how-to/background-work.md"),
    include_str!("../../docs/how-to/clocks.md"),
    include_str!("../../docs/how-to/quotas.md"),
    include_str!("../../docs/how-to/lost-disk.md"),
    include_str!("../../docs/how-to/disk-space.md"),
    include_str!("../../docs/how-to/scrub.md"),
);
const SEVERAL_SITES: &str = include_str!("../../docs/how-to/several-sites.md");
const MONITOR: &str = include_str!("../../docs/how-to/monitor.md");
const SECRET: &str =
    "TROUPE_RPC_SECRET=6c1f0e0b3c2d4a5968778695a4b3c2d1e0f00112233445566778899aabbccdde\n";

/// Machines that are no part of the cluster.
const BY_ITSELF: &str = "a machine by itself";
const ALSO_BY_ITSELF: &str = "another machine by itself";

/// A step of the guide: a block behind `<!-- tried on … -->`.
pub(crate) struct Step {
    pub(crate) place: &'static str,
    pub(crate) script: &'static str,
}

fn steps() -> Vec<Step> {
    steps_of(PAGES)
}

/// The steps of a page, in their order.
pub(crate) fn steps_of(page: &'static str) -> Vec<Step> {
    let marked = page.split("<!-- tried on ").skip(1);
    let step = |text: &'static str| {
        let (place, rest) = text
            .split_once(" -->\n```sh\n")
            .expect("a marked block is one of the shell");
        Step {
            place,
            script: rest.split_once("```").expect("the block ends").0,
        }
    };
    marked.map(step).collect()
}

/// What the guide does on each machine before the first layout: it installs, configures and starts
/// a node.
pub(crate) fn set_up(machine: &Machine) {
    let first = steps()
        .into_iter()
        .take_while(|step| step.place != "machine 1");
    first
        .filter(|step| step.place == "each machine")
        .for_each(|step| _ = machine.run(step.script));
}

/// A machine, as far as the guide is concerned.
pub(crate) struct Machine {
    pub(crate) root: Home,
    site: Site,
    number: usize,
}

/// A network of machines. Each test has its own, because the guides use the same addresses
/// everywhere.
#[derive(Clone, Copy)]
pub(crate) enum Site {
    Operating,
    Growing,
}

impl Machine {
    /// Creates a machine with the files that the guide copies to it.
    pub(crate) fn new(site: Site, number: usize) -> Machine {
        let root = Home::new();
        let path = root.path();
        for folder in [
            "etc/systemd/system",
            "usr/local/bin",
            "var/lib",
            "shims",
            "copied",
        ] {
            fs::create_dir_all(path.join(folder)).unwrap();
        }
        symlink(
            std::path::absolute(binary()).unwrap(),
            path.join("copied/troupe"),
        )
        .unwrap();
        fs::copy(
            concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/troupe.service"),
            path.join("copied/troupe.service"),
        )
        .unwrap();
        let machine = Machine { root, site, number };
        machine.shim("systemctl", include_str!("systemctl.sh"));
        machine.shim("useradd", "#!/bin/sh\n");
        machine.shim("runuser", "#!/bin/sh\nshift 3\nexec \"$@\"\n");
        machine.shim(
            "hostname",
            "#!/bin/sh\n[ \"${1:-}\" = -I ] && echo \"$ADDRESS \" || echo \"machine$NUMBER\"\n",
        );
        machine
    }

    pub(crate) fn shim(&self, name: &str, script: &str) {
        let path = self.root.path().join("shims").join(name);
        fs::write(&path, script).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    /// Translates the paths and addresses in a text of the guide to this machine's.
    fn here(&self, text: &str) -> String {
        let root = self.root.path().display();
        let places = ["/etc/", "/var/lib/", "/var/backups/", "/usr/local/bin/"];
        let text = text.replace("10.0.0.1", &self.site.address(""));
        places.iter().fold(text, |text, place| {
            text.replace(place, &format!("{root}{place}"))
        })
    }

    /// Runs a script as root would. It must succeed.
    #[track_caller]
    pub(crate) fn run(&self, script: &str) -> String {
        let root = self.root.path();
        let script = self.here(script);
        let secret = root.join("secret");
        fs::write(&secret, SECRET).unwrap();
        let path = std::env::var("PATH").unwrap_or_default();
        let mut command = Command::new("bash");
        for name in ["TROUPE_METADATA_DIR", "TROUPE_LOG", "RUST_LOG"] {
            command.env_remove(name);
        }
        let output = command
            .args(["-euo", "pipefail", "-c", &script])
            .env(
                "PATH",
                format!("{0}/shims:{0}/usr/local/bin:{path}", root.display()),
            )
            .env("TROUPE_CONFIG_FILE", root.join("etc/troupe.toml"))
            .envs([
                ("ADDRESS", self.address()),
                ("NUMBER", self.number.to_string()),
            ])
            .env("MACHINE", root)
            .current_dir(root.join("copied"))
            .stdin(Stdio::from(fs::File::open(secret).unwrap()))
            .output()
            .unwrap();
        let said = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let log = fs::read_to_string(root.join("log")).unwrap_or_default();
        assert!(
            output.status.success(),
            "{script}\n{}{}\n{log}",
            said(&output.stdout),
            said(&output.stderr)
        );
        said(&output.stdout)
    }

    pub(crate) fn address(&self) -> String {
        self.site.address(&self.number.to_string())
    }

    /// The beginning of its node's id, as `troupe status` shows it.
    pub(crate) fn id(&self) -> String {
        self.run("troupe node id -q").chars().take(16).collect()
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if let Ok(pid) = fs::read_to_string(self.root.path().join("pid")) {
            // It may have ended.
            let _ = Command::new("sh")
                .args(["-c", &format!("kill -9 {pid}")])
                .stderr(Stdio::null())
                .status();
        }
    }
}

impl Site {
    /// Machine 1 is 10.0.0.11 in the guide. Here it is on a network that no other run of this test
    /// uses.
    fn address(self, number: &str) -> String {
        let run = std::process::id();
        format!(
            "127.{}.{}.1{number}",
            1 + run / 250 % 120 * 2 + self as u32,
            1 + run % 250
        )
    }
}

/// Waits, as an operator does before the next step, until the cluster serves and every replica is
/// complete.
pub(crate) fn serves(machine: &Machine) {
    wait_until("the cluster serves", || {
        let shown =
            machine.run("troupe status || true; troupe healthcheck --wait 0s || echo unhealthy");
        // The disk of the machine that runs the tests may really be low.
        let shown = shown.replace("Warning: the disk of this node has", "");
        let is_settled = !["SYNCING", "Warning", "unhealthy"]
            .iter()
            .any(|sign| shown.contains(sign));
        if shown.contains("1024 of 1024 shards served") && is_settled {
            Ok(())
        } else {
            Err(shown)
        }
    });
}

#[test]
fn every_block_of_commands_in_the_guide_is_tried() {
    let lines: Vec<&str> = PAGES.lines().collect();
    let untried = lines
        .windows(2)
        .filter(|pair| pair[1] == "```sh" && !pair[0].starts_with("<!-- tried "));
    assert_eq!(untried.count(), 0);
    assert!(steps().len() > 15, "{}", steps().len());
}

#[test]
fn every_guide_with_marked_steps_is_followed_by_a_test() {
    for entry in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/how-to")).unwrap() {
        let path = entry.unwrap().path();
        let page = fs::read_to_string(&path).unwrap();
        let is_followed = [
            PAGES,
            SEVERAL_SITES,
            crate::growth::PAGES,
            crate::backup::guide::PAGES,
        ]
        .iter()
        .any(|pages| pages.contains(&page));
        assert!(
            is_followed || !page.contains("<!-- tried on "),
            "no test follows {}",
            path.display()
        );
    }
}

#[test]
fn the_guide_leads_from_empty_machines_to_a_cluster_and_keeps_it_running() {
    let _permit = ClusterPermit::take(3);
    let mut machines: Vec<Machine> = (1..=3)
        .map(|number| Machine::new(Site::Operating, number))
        .collect();
    let mut snapshot = String::new();
    let mut dead = String::new();
    for Step { place, script } in steps() {
        if script.contains("layout replace DEAD NEW") {
            let new = Machine::new(Site::Operating, 4);
            set_up(&new);
            dead = machines[2].id();
            machines[2] = new;
            wait_until("the first node sees the new one", || {
                let shown = machines[0].run("troupe status || true");
                if shown
                    .lines()
                    .any(|line| line.contains(&machines[2].id()) && line.contains(" up"))
                {
                    Ok(())
                } else {
                    Err(shown)
                }
            });
        }
        let script = script
            .replace("20300131T120000Z", &snapshot)
            .replace("DEAD", &dead);
        let replaces = script.contains(" NEW ");
        let script = if replaces {
            script.replace("NEW", &machines[2].id())
        } else {
            script
        };
        let script = if script.contains("ID@HOST:PORT") {
            script.replace(
                "ID@HOST:PORT",
                machines[1].run("troupe node id | head -1").trim(),
            )
        } else {
            script
        };
        match place {
            // These steps have their own test.
            BY_ITSELF | ALSO_BY_ITSELF => {}
            // Nothing is installed yet.
            "any machine" => _ = machines[0].run(&script),
            "each machine" => {
                for machine in &machines {
                    machine.run(&script);
                }
                // After the first start, the guide itself must wait.
                if script.contains("systemctl") && !script.contains("enable") {
                    machines.iter().for_each(serves);
                }
            }
            _ if replaces => {
                machines[0].run(&script);
                machines.iter().for_each(serves);
            }
            _ => {
                let said = machines[0].run(&script);
                if script.contains("meta snapshot") {
                    let taken = said
                        .split_whitespace()
                        .find(|word| word.contains("/snapshots/"))
                        .unwrap();
                    snapshot = Path::new(taken)
                        .file_name()
                        .unwrap()
                        .to_string_lossy()
                        .into_owned();
                }
                serves(&machines[0]);
            }
        }
    }
    let buckets = machines[0].run("troupe bucket list");
    assert!(
        buckets.contains("data") && !snapshot.is_empty() && !dead.is_empty(),
        "{buckets}"
    );
    check_that_it_needs_its_disk(&machines[0], "troupe server");
}

/// Addresses stand in for the names, which only root could define. The torture suite uses names.
/// The last site is behind NAT, so no node knows where it listens.
#[test]
fn the_guide_to_several_sites_leads_to_a_cluster_although_one_site_cannot_be_reached() {
    const NAMES: [&str; 3] = ["north", "east", "south"];
    let _permit = ClusterPermit::take(3);
    let machines = [7, 8, 9].map(|number| Machine::new(Site::Operating, number));
    let installation: Vec<Step> = steps()
        .into_iter()
        .take_while(|step| !step.script.contains("troupe.toml"))
        .collect();
    let mut guide = steps_of(SEVERAL_SITES);
    // Each later step is optional, so it must not depend on those before it.
    guide[1..].reverse();
    for Step { place, script } in guide {
        if place == "one site" {
            machines[2].run("troupe healthcheck --wait 3m");
            machines[2].run(script);
            continue;
        }
        let script = script
            .replace(", \"south.example.org:3901\"", "")
            .replace("0.0.0.0:3903", "$ADDRESS:3903")
            .replace("north.example.org", &machines[0].address())
            .replace("east.example.org", &machines[1].address());
        for (machine, name) in machines.iter().zip(NAMES) {
            installation
                .iter()
                .for_each(|step| _ = machine.run(step.script));
            let script = match name {
                "south" => script
                    .replace("rpc_public_addr", "#")
                    .replace("[::]:3901", "0.0.0.0:0"),
                _ => script.replace("$site.example.org", "$ADDRESS"),
            };
            machine.run(
                &script
                    .replace("[::]", "$ADDRESS")
                    .replace("site=north", &format!("site={name}")),
            );
        }
        machines.iter().for_each(serves);
        machines[0].run(&steps_of(MONITOR)[0].script.replace("10.0.0.11", "$ADDRESS"));
    }
    let layout = machines[2].run("troupe layout show");
    assert!(
        NAMES.iter().all(|zone| layout.contains(zone)) && layout.contains("degraded"),
        "{layout}"
    );
    assert!(layout.contains("led from east, north"), "{layout}");
    check_that_it_needs_its_disk(&machines[0], "troupe server");
}

/// Regression: in an empty mount point, the node began a new cluster with the same bucket and key.
fn check_that_it_needs_its_disk(machine: &Machine, start: &str) {
    machine.run("systemctl stop troupe; mv /var/lib/troupe /var/lib/disk; mkdir /var/lib/troupe");
    let said = machine.run(&format!(
        "! timeout 60 {} 2>&1; rmdir /var/lib/troupe",
        start.trim()
    ));
    assert!(said.contains("mount its disk"), "{said}");
}

/// The configuration names no peers.
pub(crate) fn lone_machine(number: usize) -> Machine {
    let machine = Machine::new(Site::Operating, number);
    machine.run(
        "install -m 755 troupe /usr/local/bin/troupe
        cat > /etc/troupe.toml <<END
metadata_dir = \"/var/lib/troupe\"
replication_factor = 1
rpc_bind_addr = \"$ADDRESS:3901\"
[k2v_api]
api_bind_addr = \"$ADDRESS:3904\"
END",
    );
    machine
}

#[test]
fn a_node_by_itself_is_set_up_by_one_command_or_step_by_step() {
    let scripts = |place: &str| -> Vec<&str> {
        steps()
            .into_iter()
            .filter(|step| step.place == place)
            .map(|step| step.script)
            .collect()
    };
    let [create, start] = scripts(BY_ITSELF)[..] else {
        panic!("the guide has two steps")
    };
    let in_background = |script: &str| {
        format!("(\n{script}\n) </dev/null >>$MACHINE/log 2>&1 & echo $! >$MACHINE/pid")
    };
    let with_shipped_file = |number| {
        let machine = lone_machine(number);
        let shipped = include_str!("../../deploy/troupe.toml").replace("[::]", &machine.address());
        let rpc = format!("rpc_bind_addr = \"{}:3901\"", machine.address());
        machine.run(&format!(
            "cat >/etc/troupe.toml <<'END'\n{rpc}\n{shipped}END"
        ));
        machine.run(create);
        machine
    };
    let one = with_shipped_file(5);
    one.run(&in_background(&format!("exec {start}")));
    serves(&one);
    assert!(one.run("troupe bucket list").contains("data"));
    check_that_it_needs_its_disk(&one, start);

    let other = with_shipped_file(6);
    other.run(&in_background("exec troupe -c /etc/troupe.toml server"));
    wait_until("the node runs", || {
        let shown = other.run("[ ! -S /var/lib/troupe/admin.sock ] || echo up");
        if shown.trim().is_empty() {
            Err(shown)
        } else {
            Ok(())
        }
    });
    other.run(scripts(ALSO_BY_ITSELF)[0]);
    serves(&other);
    assert!(other.run("troupe bucket list").contains("data"));
}
