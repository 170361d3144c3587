//! A host whose state comes from a backup allocates nothing that it has donated since.

use lab::Lab;
use lab::polling::wait_until;

#[test]
#[ignore = "needs root"]
fn a_restored_host_allocates_only_after_its_peers_have_confirmed_its_ranges() {
    let Some(lab) = Lab::plain() else { return };
    let [a, b] = ["a", "b"].map(|name| lab.host(name));
    let cables = lab.network("192.168.77", &[&a, &b]);
    a.join(&[&b]);
    b.join(&[&a]);
    a.weft(&["prime"]).ok();
    let state = a.path("state");
    let stamps = || {
        let files = std::fs::read_dir(&state).expect("the state").flatten();
        let names = files.map(|file| file.file_name().to_string_lossy().into_owned());
        Vec::from_iter(names.filter(|name| name.contains("stamp")))
    };

    // A host with its own state needs no peer.
    a.weft(&["stop"]).ok();
    cables[1].cut();
    a.join(&[&b]);
    let first = lab.container(&a, "first");
    assert_eq!(first.attach(&[]).trim(), "10.32.0.1");
    cables[1].heal();
    a.wait_established(1);

    // The daemon runs during the backup, and only the file is written back.
    let backup = std::fs::read(state.join("weft.redb")).expect("the state");
    let before = stamps();
    let _donated = lab.attached(&b, "donated", &["10.32.0.2/12"]);
    wait_until("a new stamp", || {
        !stamps().iter().any(|stamp| before.contains(stamp))
    });
    a.kill_everything();
    std::fs::write(state.join("weft.redb"), backup).expect("it is restored");

    cables[1].cut();
    a.join(&[&b]);
    assert!(a.log().contains("restored from a backup"), "{}", a.log());
    a.weft(&["restart"]).ok();
    let second = lab.container(&a, "second");
    let refused = second.weft("attach", &[]);
    assert!(refused.err.contains("not confirmed"), "{refused:?}");

    cables[1].heal();
    a.wait_established(1);
    let address = second.attach(&["--wait"]);
    assert!(
        !["10.32.0.1", "10.32.0.2"].contains(&address.trim()),
        "{address}"
    );
}
