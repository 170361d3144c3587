//! The systemd units that a migration from Weave Net reads.

use host::service_unit::{ServiceUnit, Starter, role};

/// With its drop-in, no unit starts or follows Weave Net's router.
pub fn run(bytes: &[u8]) {
    let mut unit = ServiceUnit::default();
    unit.read(&String::from_utf8_lossy(bytes));
    let _ = unit.drop_in("weave", Starter::Launch);

    let drop_in = unit.drop_in("weave", Starter::Service);
    unit.read(&drop_in.expect("the unit has to wait for the service"));
    assert!(
        unit.start_commands()
            .all(|command| role(command, "weave").is_none())
    );
}
