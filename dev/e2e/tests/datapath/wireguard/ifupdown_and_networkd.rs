//! Programs that manage interfaces take ours for an ordinary one.

use std::process::Stdio;

use super::{Interface, hosts, pair};
use lab::polling::wait_until;
use lab::traffic::wait_ping;
use lab::{self, Lab};

const ADDRESS: &str = "10.9.0.1/24";
const NETWORKD: &str = "/lib/systemd/systemd-networkd";

/// Has `manage` give an interface its address (`true`) and take it away, twice: it survives that.
fn assert_is_managed(interface: &Interface, mut manage: impl FnMut(bool)) {
    let (host, name) = (&interface.host.namespace, &interface.name);
    host.ip(&["address", "flush", "dev", name]);
    host.ip(&["link", "set", name, "down"]);
    let has_address = || host.ip(&["address", "show", name]).contains(ADDRESS);
    let serving = interface.pids();
    for _ in 0..2 {
        manage(true);
        wait_until("the address to be given", has_address);
        wait_ping(host, "10.9.0.2");
        manage(false);
        wait_until("the address to be taken away", || !has_address());
        assert_eq!(interface.pids(), serving);
    }
}

#[test]
#[ignore = "needs root and ifupdown"]
fn ifupdown_gives_an_interface_its_address_and_takes_it_away() {
    let Some((lab, hosts)) = hosts(Lab::plain()) else {
        return;
    };
    let [one, _other] = pair(&lab, &hosts, "192.168.77.2:1002");
    let file = hosts[0].path("interfaces");
    let text = format!("iface {} inet static\n address {ADDRESS}\n", one.name);
    std::fs::write(&file, text).expect("written");
    let [file, state] = [file, hosts[0].path("state")].map(|path| path.display().to_string());
    let options = [
        "--no-scripts",
        "-i",
        &file,
        "--state-dir",
        &state,
        &one.name,
    ];
    assert_is_managed(&one, |is_up| {
        let program = lab::require::program(if is_up { "ifup" } else { "ifdown" });
        hosts[0].namespace.run(&program.to_string_lossy(), &options);
    });
}

#[test]
#[ignore = "needs root and networkd"]
fn networkd_gives_an_interface_its_address_and_takes_it_away() {
    let Some((lab, hosts)) = hosts(Lab::plain()) else {
        return;
    };
    lab::require::program(NETWORKD);
    let [one, _other] = pair(&lab, &hosts, "192.168.77.2:1002");
    // It sees neither the machine's configuration nor its bus, and waits for no udev where /sys is read-only.
    let script = format!(
        "mount -t tmpfs -o mode=755 tmpfs /run && mount -t tmpfs tmpfs /etc/systemd && mount -o remount,bind,ro /sys \
         && mkdir -p /run/systemd/network && printf %s \"$NETWORK\" > /run/systemd/network/10.network && exec {NETWORKD}"
    );
    let (host, name) = (&hosts[0].namespace, &one.name);
    // It gives the address to an interface that is set up and takes it from one that is set down, which the kernel would not.
    let network = format!(
        "[Match]\nName={name}\n[Link]\nActivationPolicy=manual\n[Network]\nAddress={ADDRESS}\n"
    );
    let mut command = host.command("unshare");
    command.args(["--mount", "sh", "-c", &script]);
    command.env("NETWORK", network).stderr(Stdio::null());
    let mut networkd = command.spawn().expect("it starts");
    assert_is_managed(&one, |is_up| {
        host.ip(&["link", "set", name, if is_up { "up" } else { "down" }]);
    });
    networkd.kill().expect("it is ours");
    networkd.wait().expect("it ends");
}
