//! Runs a node in a virtual machine under QEMU's software emulation. The machine's disk is in its
//! memory, so one VM snapshot captures both.
//!
//! The machine has one network for clients and one for peers. `TROUPE_TEST_KERNEL` names the
//! directory into which Debian's cloud kernel was unpacked.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::UNIX_EPOCH;
use troupe_harness::wait::TIMEOUT;
use troupe_harness::{
    BUCKET, Client, Cluster, Config, Home, Process, RPC_SECRET, binary, free_address, run,
    wait_for_text, wait_until, wait_within,
};

/// Makes the initial file system. Its arguments are the program, the kernel's folder and the node's
/// folder.
const PACK: &str = r#"set -e
mkdir -p root/bin root/dev root/proc "root$PWD"
cp "$(command -v busybox)" "$1" root/bin
strip root/bin/troupe
cp --parents $(ldd "$1" | grep -o '/[^ ]*') root
cp $(find "$2" -name 'virtio*.ko' -o -name '*failover.ko') root
cp -a "$3/meta" troupe.toml "root$PWD"
cp "$2"/boot/vmlinuz-* kernel
cat >root/init <<END
#!/bin/busybox sh
/bin/busybox --install -s /bin
mount -t devtmpfs dev /dev
mount -t proc proc /proc
for module in virtio_ring virtio virtio_pci_legacy_dev virtio_pci_modern_dev virtio_pci failover net_failover virtio_net; do
    insmod /\$module.ko
done
ifconfig lo up
ifconfig eth0 10.0.2.15 netmask 255.255.255.0
ifconfig eth1 10.0.3.15 netmask 255.255.255.0
nc -ll -p 23 -e /bin/sh &
while true; do
    TROUPE_CONFIG_FILE=$PWD/troupe.toml /bin/troupe server
    echo "exit code \$?"
    sleep 1
done
END
chmod +x root/init
(cd root && find . | busybox cpio -o -H newc) >initrd
rm -r root
"#;

/// The files that a machine boots from, and its snapshot.
pub(crate) struct Image(Home);

/// A running machine, which restarts its node whenever that ends.
pub(crate) struct Machine {
    pub(crate) client: Client,
    monitor: UnixStream,
    shell: SocketAddr,
    _qemu: Process,
    home: Home,
}

impl Image {
    /// Stops a node of the cluster, and packs its folder.
    pub(crate) fn of(cluster: &mut Cluster, at: usize) -> Image {
        let kernel = std::env::var_os("TROUPE_TEST_KERNEL")
            .expect("`.ci/run rare_faults` sets TROUPE_TEST_KERNEL");
        cluster.stop(at);
        let others = cluster
            .members
            .iter()
            .filter(|other| other.id != cluster.members[at].id);
        // The host is the second address of each network.
        let peers: Vec<String> = others
            .map(|peer| format!("{}@10.0.2.2:{}", peer.id, peer.rpc_addr.port()))
            .collect();
        let any = |port| SocketAddr::from(([0; 4], port));
        let home = Home::new();
        home.configure(&Config::at(any(3904), any(3901), 3).with_peers(RPC_SECRET, &peers));
        let mut pack = Command::new("sh");
        pack.args(["-c", PACK, "sh"])
            .arg(binary())
            .arg(kernel)
            .arg(cluster.home(at).path())
            .current_dir(home.path());
        let packed = run(pack);
        assert!(packed.is_success(), "{packed:?}");
        Image(home)
    }

    /// Boots a machine, and waits until its node has started.
    pub(crate) fn boot(&self, cluster: &Cluster) -> Machine {
        let mut machine = self.start(cluster, &[]);
        machine.command("cont");
        // Emulation is slow, above all beside other tests.
        wait_within(5 * TIMEOUT, "the node has started", || {
            match machine.console() {
                console if console.contains("started: K2V API") => Ok(()),
                console => Err(console),
            }
        });
        machine
    }

    /// Takes a snapshot of a machine, which then runs on.
    pub(crate) fn snapshot(&self, machine: &mut Machine) {
        machine.command("migrate_set_parameter max-bandwidth 100g");
        machine.command("stop");
        machine.command(&format!(
            "migrate \"exec:cat >{}\"",
            self.file("snapshot").display()
        ));
        wait_for_text("status: completed", || machine.command("info migrate"));
        machine.command("cont");
    }

    /// Continues from the snapshot in a new machine. Packets to peers are lost until
    /// [`Machine::reach_peers`].
    pub(crate) fn resume(&self, cluster: &Cluster) -> Machine {
        let mut machine = self.start(
            cluster,
            &[
                "-incoming",
                &format!("exec:cat {}", self.file("snapshot").display()),
            ],
        );
        wait_for_text("status: completed", || machine.command("info migrate"));
        machine.command("set_link peers off");
        machine.command("cont");
        // As the agent of a hypervisor does.
        machine.run(&format!(
            "date -s @{}",
            UNIX_EPOCH.elapsed().unwrap().as_secs()
        ));
        machine
    }

    fn start(&self, cluster: &Cluster, arguments: &[&str]) -> Machine {
        let home = Home::new();
        let k2v = free_address();
        let shell = free_address();
        let mut qemu = Command::new("qemu-system-x86_64");
        qemu.args([
            "-S",
            "-nodefaults",
            "-display",
            "none",
            "-accel",
            "tcg",
            "-cpu",
            "qemu64,+rdrand",
            "-m",
            "768",
        ])
        .args([
            "-serial",
            "file:console",
            "-monitor",
            "unix:monitor,server,nowait",
        ])
        .args([
            "-netdev",
            "user,id=peers",
            "-device",
            "virtio-net-pci,netdev=peers,romfile=",
        ])
        .args([
            "-netdev",
            &format!(
                "user,id=clients,net=10.0.3.0/24,hostfwd=tcp:{k2v}-:3904,hostfwd=tcp:{shell}-:23"
            ),
        ])
        .args(["-device", "virtio-net-pci,netdev=clients,romfile="])
        .args(["-append", "console=ttyS0 quiet mitigations=off"])
        .args([
            Path::new("-kernel"),
            &self.file("kernel"),
            Path::new("-initrd"),
            &self.file("initrd"),
        ])
        .args(arguments)
        .current_dir(home.path())
        .stdout(Stdio::null());
        let qemu = home.start(qemu);
        let monitor = wait_until("QEMU runs", || {
            UnixStream::connect(home.path().join("monitor")).map_err(|_| qemu.log())
        });
        monitor.set_read_timeout(Some(TIMEOUT)).unwrap();
        let client = Client::new(k2v, cluster.credentials.clone(), BUCKET);
        let mut machine = Machine {
            client,
            monitor,
            shell,
            _qemu: qemu,
            home,
        };
        machine.read_to_prompt();
        machine
    }

    fn file(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }
}

impl Machine {
    pub(crate) fn reach_peers(&mut self) {
        self.command("set_link peers on");
    }

    /// What the kernel and the node have printed in this machine.
    pub(crate) fn console(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(self.home.path().join("console")).unwrap())
            .into_owned()
    }

    fn run(&self, script: &str) {
        let mut shell = TcpStream::connect(self.shell).unwrap();
        shell.set_read_timeout(Some(TIMEOUT)).unwrap();
        writeln!(shell, "{script}; exit").unwrap();
        shell.read_to_end(&mut Vec::new()).unwrap();
    }

    fn command(&mut self, line: &str) -> String {
        writeln!(self.monitor, "{line}").unwrap();
        self.read_to_prompt()
    }

    fn read_to_prompt(&mut self) -> String {
        let mut answer = String::new();
        let mut bytes = [0; 4096];
        while !answer.ends_with("(qemu) ") {
            let count = self.monitor.read(&mut bytes).unwrap();
            assert!(count > 0, "QEMU has ended: {answer}");
            answer += &String::from_utf8_lossy(&bytes[..count]);
        }
        answer
    }
}
