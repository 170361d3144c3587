//! What somebody writes to the configuration socket of a WireGuard interface.

use std::time::Duration;

use wireguard::device::Device;
use wireguard::output::Now;
use wireguard::settings::Settings;

/// What is read is done; and what is told afterwards can be set again, but for what only tells.
pub fn run(bytes: &[u8]) {
    let Ok(settings) = Settings::parse(&String::from_utf8_lossy(bytes)) else {
        return;
    };
    let now = Now {
        uptime: Duration::from_secs(1),
        unix: Duration::from_secs(2),
    };
    let mut device = Device::new([1; 32]);
    device.apply(settings, now);
    let told = device.to_uapi(1, 2);
    let is_setting = |line: &&str| {
        let tells = ["last_handshake", "tx_bytes", "rx_bytes"];
        !tells.iter().any(|key| line.starts_with(key))
    };
    let again: String = told
        .lines()
        .filter(is_setting)
        .flat_map(|line| [line, "\n"])
        .collect();
    let mut copy = Device::new([1; 32]);
    copy.apply(Settings::parse(&again).expect("what we say is right"), now);
    assert_eq!(*copy.to_uapi(1, 2), *told);
}
