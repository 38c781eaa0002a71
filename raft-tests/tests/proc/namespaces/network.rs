//! Machines on one Ethernet switch. The machines and the switch are network namespaces with no route to the outside.
//!
//! The namespaces have no names. Each lasts as long as the processes in it, which exit when the test closes their
//! standard input, so even a test that is killed leaves nothing behind.

use std::ffi::OsStr;
use std::fs;
use std::io::{BufRead, BufReader};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::fleet::until;

/// The port of a job's peers, unless its settings name another.
pub const PEER_PORT: u16 = 7400;

/// The address of a host on the subnet that all machines share.
pub fn address(host: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, host)
}

/// A process that is killed when it is dropped.
struct Daemon(Child);

impl Daemon {
    fn spawn(command: &mut Command) -> Self {
        Self(command.stdin(Stdio::piped()).spawn().unwrap_or_else(|e| panic!("{command:?}: {e}")))
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// A network namespace, and a mount namespace in which names are resolved only through a private `/etc/hosts`.
struct Namespace {
    holder: Daemon,
}

impl Namespace {
    fn new(dir: &Path) -> Self {
        const SCRIPT: &str = "for file in hosts nsswitch.conf; do mount --bind $file /etc/$file; done
            ip link set lo up; echo ready; exec cat";
        let mut command = Command::new("unshare");
        command.args(["--net", "--mount", "sh", "-ec", SCRIPT]).current_dir(dir).stdout(Stdio::piped());
        let (mut holder, mut line) = (Daemon::spawn(&mut command), String::new());
        // Until the holder has answered, entering its namespace could mean entering that of the real machine.
        BufReader::new(holder.0.stdout.take().unwrap()).read_line(&mut line).unwrap();
        assert_eq!(line, "ready\n", "cannot create a network namespace: this needs root and iproute2");
        Self { holder }
    }

    fn pid(&self) -> u32 {
        self.holder.0.id()
    }

    fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--target={}", self.pid())).args(["--net", "--mount"]).arg(program);
        command
    }

    /// Runs shell commands that must succeed, and returns their output.
    fn run(&self, script: &str) -> String {
        let output = self.command("sh").args(["-ec", script]).output().unwrap();
        assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }
}

/// The properties of the link between a machine and the switch.
#[derive(Clone, Copy)]
pub struct Wiring {
    pub mtu: u32,
    /// The round-trip time between two machines with this wiring. Unless it is zero, the test needs wirefilter.
    pub round_trip: Duration,
}

pub struct Switch {
    namespace: Namespace,
    dir: PathBuf,
    wiring: Wiring,
    ports: u32,
}

impl Switch {
    pub fn new(dir: PathBuf, wiring: Wiring) -> Self {
        let namespace = Namespace::new(&resolver_files(dir.join("switch")));
        namespace.run("for lan in lan0 lan1; do ip link add $lan type bridge; ip link set $lan up; done");
        Self { namespace, dir, wiring, ports: 0 }
    }

    /// Connects a new machine, whose interface `eth0` has the given address.
    pub async fn add_machine(&mut self, address: Ipv4Addr) -> Machine {
        let port = self.next_port();
        let dir = resolver_files(self.dir.join(&port));
        let namespace = Namespace::new(&dir);
        let mut machine = Machine { namespace, container: None, wire: vec![], dir, port, address };
        if self.wiring.round_trip.is_zero() {
            self.add_cable(&machine, "eth0", &machine.port);
        } else {
            machine.wire = self.add_delayed_cable(&machine).await;
        }
        self.activate(&machine, "eth0", &machine.port, "lan0", address);
        machine
    }

    /// Gives a machine the interface `eth1`. An address outside the shared subnet is on a separate segment.
    pub fn add_second_interface(&mut self, machine: &Machine, second: Ipv4Addr) {
        let lan = if second == address(second.octets()[3]) { "lan0" } else { "lan1" };
        let port = self.next_port();
        self.add_cable(machine, "eth1", &port);
        self.activate(machine, "eth1", &port, lan, second);
    }

    fn next_port(&mut self) -> String {
        self.ports += 1;
        format!("port{}", self.ports)
    }

    fn add_cable(&self, machine: &Machine, device: &str, port: &str) {
        let pid = machine.namespace.pid();
        self.namespace.run(&format!("ip link add {port} type veth peer name {device} netns {pid}"));
    }

    /// Connects two tap devices through wirefilter, because not every kernel has netem.
    async fn add_delayed_cable(&self, machine: &Machine) -> Vec<Daemon> {
        let (port, socket) = (&machine.port, machine.dir.join("wire"));
        machine.namespace.run("ip tuntap add eth0 mode tap");
        self.namespace.run(&format!("ip tuntap add {port} mode tap"));
        let mut hub = machine.namespace.command("vde_switch");
        let hub =
            Daemon::spawn(hub.args(["--hub", "--tap", "eth0", "--sock"]).arg(&socket).stdout(Stdio::null()));
        until("vde_switch listens", || socket.join("ctl").exists()).await;
        // A round trip passes the cables of both machines twice.
        let delay_ms = (self.wiring.round_trip / 4).as_millis().to_string();
        let ends = format!("{}:tap://{port}", socket.display());
        let mut filter = self.namespace.command("wirefilter");
        vec![Daemon::spawn(filter.args(["-v", &ends, "-d", &delay_ms]).stdout(Stdio::null())), hub]
    }

    fn activate(&self, machine: &Machine, device: &str, port: &str, lan: &str, address: Ipv4Addr) {
        let mtu = self.wiring.mtu;
        self.namespace.run(&format!("ip link set {port} mtu {mtu} master {lan} up"));
        // With segmentation offload, a batch of packets would cross the switch as one, whatever the MTU.
        machine.namespace.run(&format!(
            "ip link set {device} mtu {mtu} gso_max_segs 1 up; ip address add {address}/24 dev {device}"
        ));
    }

    /// From now on the machine sends nothing: no ICMP error, and no reply to ARP.
    pub fn unplug(&self, machine: &Machine) {
        self.namespace.run(&format!("ip link set {} down", machine.port));
    }

    /// Stops or resumes all traffic of the shared subnet, also for machines that are added meanwhile.
    pub fn set_forwarding(&self, is_on: bool) {
        self.namespace.run(&format!("ip link set lan0 {}", if is_on { "up" } else { "down" }));
    }

    /// Silently drops longer packets from and to a machine, whose own interface keeps its MTU.
    pub fn set_path_mtu(&self, machine: &Machine, mtu: u32) {
        self.namespace.run(&format!("ip link set {} mtu {mtu}", machine.port));
    }
}

/// Creates a directory with the files that a namespace uses to resolve names.
fn resolver_files(dir: PathBuf) -> PathBuf {
    fs::create_dir_all(&dir).unwrap();
    fs::write(dir.join("hosts"), "").unwrap();
    fs::write(dir.join("nsswitch.conf"), "hosts: files\n").unwrap();
    dir
}

pub struct Machine {
    namespace: Namespace,
    container: Option<Namespace>,
    /// The processes that delay its packets.
    wire: Vec<Daemon>,
    dir: PathBuf,
    port: String,
    pub address: Ipv4Addr,
}

impl Machine {
    /// The same command, to be run on this machine, or in its container if it has one.
    pub fn wrap(&self, inner: &Command) -> Command {
        let mut command = self.container.as_ref().unwrap_or(&self.namespace).command(inner.get_program());
        command
            .args(inner.get_args())
            .envs(inner.get_envs().filter_map(|(name, value)| Some((name, value?))));
        command
    }

    /// Replaces the contents of `/etc/hosts`.
    pub fn set_hosts(&self, lines: &str) {
        fs::write(self.dir.join("hosts"), lines).unwrap();
    }

    /// Silently drops the packets that this machine sends to another, by addressing them to an unused MAC address. The
    /// other direction and ARP keep working, as with a firewall rule.
    pub fn block(&self, to: &Self) {
        let to = to.address;
        self.namespace
            .run(&format!("ip neighbor replace {to} lladdr 02:00:00:00:00:00 dev eth0 nud permanent"));
    }

    pub fn unblock_all(&self) {
        self.namespace.run("ip neighbor flush dev eth0 nud permanent");
    }

    pub fn set_interface_mtu(&self, mtu: u32) {
        self.namespace.run(&format!("ip link set eth0 mtu {mtu}"));
    }

    /// Limits the rate at which this machine sends.
    pub fn limit_rate(&self, megabits: u32) {
        self.namespace
            .run(&format!("tc qdisc replace dev eth0 root tbf rate {megabits}mbit burst 64k latency 20ms"));
    }

    /// Drops a random share of the packets that arrive. Needs nft.
    pub fn lose_packets(&self, percent: u32) {
        self.namespace.run(&format!(
            "nft 'flush ruleset; table ip loss {{ chain input {{ type filter hook input priority 0;
                iifname eth0 numgen random mod 100 < {percent} drop; }}; }}'"
        ));
    }

    /// Adds a container behind NAT, as `docker run --publish PORT:7400/udp` does. Needs nft.
    pub fn add_container(&mut self, port: u16) {
        let container = Namespace::new(&self.dir);
        let pid = container.pid();
        self.namespace.run(&format!(
            "ip link add docker0 type veth peer name eth0 netns {pid}
            ip address add 10.79.0.1/24 dev docker0; ip link set docker0 up
            echo 1 > /proc/sys/net/ipv4/ip_forward
            nft 'table ip nat {{
                chain inbound {{ type nat hook prerouting priority -100;
                    fib daddr type local udp dport {port} dnat to 10.79.0.2:{PEER_PORT}; }}
                chain outbound {{ type nat hook postrouting priority 100; ip saddr 10.79.0.0/24 masquerade; }}
            }}'"
        ));
        container.run(&format!(
            "ip address add 10.79.0.2/24 dev eth0; ip link set eth0 up; ip route add {}/24 via 10.79.0.1",
            address(0)
        ));
        self.container = Some(container);
    }

    /// The bytes that count against the send buffer of the peer's socket. Zero while there is no such socket.
    pub fn send_queue(&self) -> u64 {
        let pid = self.container.as_ref().unwrap_or(&self.namespace).pid();
        let (sockets, port) =
            (fs::read_to_string(format!("/proc/{pid}/net/udp")).unwrap(), format!(":{PEER_PORT:04X}"));
        let queued = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
            [_, local, _, _, queues, ..] if local.ends_with(&port) => {
                u64::from_str_radix(&queues[..8], 16).ok()
            }
            _ => None,
        };
        sockets.lines().filter_map(queued).sum()
    }

    /// A transmit counter of `eth0`, such as `bytes` or `dropped`.
    pub fn sent(&self, counter: &str) -> u64 {
        let devices: serde_json::Value =
            serde_json::from_str(&self.namespace.run("ip -json -statistics link show eth0")).unwrap();
        devices[0]["stats64"]["tx"][counter].as_u64().unwrap()
    }
}
