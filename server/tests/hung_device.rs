//! Tests the binary with a drive on a block device that hangs. It needs root and loop devices.
//!
//! A frozen file system blocks only the threads that execute writes. A hung device with a full queue
//! also blocks the thread that submits to it, so this test fails if a core does that.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::thread;

use basalt_harness::{Cluster, server_program};

const CLIENTS: usize = 8;

/// Mounts ext4 at `hanging`, on a loop device with a short queue whose file is in `backing`. Freezing
/// `backing` hangs the device. The script prints a line once it could mount, and then the device's
/// folder in sysfs. It undoes everything when its standard input ends, however the test does.
const MOUNT: &str = r#"
set -e
trap 'set +e; fsfreeze -u backing 2>/dev/null; [ "$depth" ] && echo "$depth" >"$queue"; umount --lazy hanging backing' EXIT
mount_new() {
    mkdir "$1"
    truncate --size "$3" "$2"
    mkfs.ext4 -q -E lazy_itable_init=0,lazy_journal_init=0 "$2"
    mount -o loop "$2" "$1"
}
mount_new backing backing.image 2G
echo mounted
mount_new hanging backing/hanging.image 1G
dd if=/dev/zero of=hanging/filler bs=32M count=1 conv=fsync status=none
queue=/sys/dev/block/$(mountpoint --fs-devno hanging)/queue/nr_requests
depth=$(cat "$queue")
echo 4 >"$queue"
echo "${queue%/queue/*}"
cat
"#;

struct Device {
    sysfs: PathBuf,
    script: Child,
}

impl Device {
    fn mount(cluster: &Cluster) -> Option<Self> {
        let mut command = Command::new("sh");
        // In its own process group, it outlives an interrupted test.
        command.args(["-c", MOUNT]).current_dir(cluster.path("")).process_group(0);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut script = command.spawn().expect("a shell");
        let mut lines = BufReader::new(script.stdout.take().expect("a pipe")).lines();
        let mut device = Self { sysfs: PathBuf::new(), script };
        lines.next()?.ok()?;
        device.sysfs = lines.next().expect("the script sets up the device").expect("text").into();
        Some(device)
    }

    /// Runs `test` while the device hangs and its queue is full.
    fn while_hung(&self, cluster: &Cluster, test: impl FnOnce()) {
        let fsfreeze = |option| {
            let status = Command::new("fsfreeze").arg(option).arg(cluster.path("backing")).status();
            assert!(status.expect("it is installed").success());
        };
        fsfreeze("--freeze");
        let mut filler = Command::new("dd")
            .args([
                "if=/dev/zero",
                "of=hanging/filler",
                "bs=32M",
                "count=1",
                "oflag=direct",
                "conv=notrunc",
                "status=none",
            ])
            .current_dir(cluster.path(""))
            .spawn()
            .expect("it is installed");
        cluster.wait_until("a full queue", || {
            let counts = fs::read_to_string(self.sysfs.join("inflight")).expect("a device");
            counts.split_whitespace().flat_map(str::parse::<u32>).sum::<u32>() >= 4
        });
        test();
        fsfreeze("--unfreeze");
        assert!(filler.wait().expect("a child").success());
    }
}

impl Drop for Device {
    fn drop(&mut self) {
        // This closes the script's standard input first.
        let _ = self.script.wait();
    }
}

/// Concurrent clients each read their objects of the earlier rounds, and write one more.
fn read_and_write(cluster: &Cluster, round: u8) {
    let body = |round: u8| vec![round; 2 << 20];
    thread::scope(|scope| {
        for number in 0..CLIENTS {
            let client = cluster.client(0);
            scope.spawn(move || {
                for round in 0..round {
                    assert!(client.get(&format!("/photos/{number}/{round}")) == body(round));
                }
                client.put(&format!("/photos/{number}/{round}"), &body(round));
            });
        }
    });
}

#[test]
fn a_hung_device_does_not_block_the_core_that_owns_it() {
    let variables =
        [("BASALT_CORES", "1"), ("BASALT_BROWSER", "off"), ("BASALT_CONFIRM", "mounts")];
    let mut cluster =
        Cluster::new_in(env!("CARGO_TARGET_TMPDIR"), server_program!(), 1).with(&variables);
    // It is dropped before the cluster, because a server cannot end while its device hangs.
    let Some(device) = Device::mount(&cluster) else {
        let _ =
            writeln!(std::io::stdout(), "SKIPPED: a hung device. It needs root and loop devices.");
        return;
    };
    cluster.start(&["hanging/d0", "d1", "d2", "d3"]);
    cluster.client(0).put("/photos", b"");
    read_and_write(&cluster, 0);
    device.while_hung(&cluster, || {
        read_and_write(&cluster, 1);
        cluster.await_line(0, &["drive fenced", "hanging/d0"]);
        read_and_write(&cluster, 2);
    });
    cluster.await_line(0, &["drive is back", "hanging/d0"]);
    read_and_write(&cluster, 3);
    cluster.stop(0);
}
