//! `weft setup-cni`.

use std::fs;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt};

use lab::Lab;
use rustix::fs::inotify::{self, ReadFlags as Flags};

/// Returns the events so far, each with whether it is about the configuration.
fn events(watch: &OwnedFd) -> Vec<(Flags, bool)> {
    let mut room = [std::mem::MaybeUninit::uninit(); 4096];
    let (mut reader, mut events) = (inotify::Reader::new(watch, &mut room), Vec::new());
    while let Ok(event) = reader.next() {
        events.push((
            event.events(),
            event.file_name() == Some(c"10-weave.conflist"),
        ));
    }
    events
}

#[test]
#[ignore = "needs root"]
fn setup_replaces_weave_nets_files_by_renaming_and_keeps_the_configuration() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    let (bin, conf) = (host.path("bin"), host.path("net.d"));
    let setup = |verb: &str| {
        host.shell(&format!(
            "umask 077; HAIRPIN_MODE=false weft {verb} --bin-dir {bin:?} --conf-dir {conf:?}"
        ))
    };
    host.shell(&format!(
        r#"mkdir {bin:?} {conf:?}; cd {bin:?}; echo old >weave-net; ln -s weave-plugin-2.8.1 weave-ipam
        cd {conf:?}; echo '{{"type": "weave-net"}}' >10-weave.conf; echo '{{"type": "bridge"}}' >05-other.conf"#
    ))
    .ok();
    let watch = inotify::init(inotify::CreateFlags::NONBLOCK).unwrap();
    inotify::add_watch(
        &watch,
        &conf,
        inotify::WatchFlags::MOVE | inotify::WatchFlags::CREATE,
    )
    .unwrap();

    let answer = setup("setup-cni");
    assert!(
        answer.err.contains("no plugin portmap") && answer.err.contains("05-other.conf"),
        "{answer:?}"
    );
    assert!(answer.ok().contains("wrote"));
    assert_eq!(
        events(&watch),
        [
            (Flags::CREATE, false),
            (Flags::MOVED_FROM, false),
            (Flags::MOVED_TO, true)
        ]
    );
    let list = conf.join("10-weave.conflist");
    assert!(
        fs::read_to_string(&list)
            .unwrap()
            .contains(r#""hairpinMode": false"#)
    );
    assert_eq!(
        [&bin, &conf].map(|directory| fs::read_dir(directory).unwrap().count()),
        [3, 2]
    );
    for name in ["weave-net", "weave-ipam", "weft-cni"] {
        assert_eq!(
            fs::metadata(bin.join(name)).unwrap().permissions().mode() & 0o777,
            0o755
        );
        assert!(
            host.shell(&format!("CNI_COMMAND=VERSION {:?}", bin.join(name)))
                .ok()
                .contains("1.1.0")
        );
    }

    let inode = || fs::metadata(bin.join("weave-net")).unwrap().ino();
    let (before, edited) = (
        inode(),
        r#"{"plugins": [{"type": "weave-net", "mtu": 1300}]}"#,
    );
    fs::write(&list, edited).unwrap();
    assert!(setup("setup").ok().contains("kept"));
    assert_eq!(
        (inode(), &*fs::read_to_string(&list).unwrap()),
        (before, edited)
    );
}

#[test]
#[ignore = "needs root"]
fn an_upgrade_replaces_an_installed_plugin_and_installs_none() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    let bin = host.path("bin");
    let plugin = bin.join("weft-cni");
    let upgrade = || {
        host.shell(&format!("WEAVE_CNI_PLUGIN_DIR={bin:?} weft upgrade"))
            .ok()
    };
    fs::create_dir(&bin).unwrap();
    host.launch(&[]);

    upgrade();
    assert_eq!(fs::read_dir(&bin).unwrap().count(), 0);

    fs::write(&plugin, "an older release").unwrap();
    upgrade();
    let versions = host.shell(&format!("CNI_COMMAND=VERSION {plugin:?}"));
    assert!(versions.ok().contains("1.1.0"));
}

#[test]
#[ignore = "needs root"]
fn removal_takes_only_wefts_files() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    let bin = host.path("bin");
    let conf = host.path("net.d");
    let setup = |flag: &str| {
        host.shell(&format!(
            "weft setup-cni {flag} --bin-dir {bin:?} --conf-dir {conf:?}"
        ))
        .ok()
    };
    let files = || {
        host.shell(&format!("ls -A {bin:?} {conf:?} | grep -v '^/\\|^$'"))
            .ok()
    };
    host.shell(&format!(
        r#"mkdir {bin:?} {conf:?}; cd {bin:?}; touch loopback weave-net
        cd {conf:?}; touch 05-other.conf; echo '{{"plugins": [{{"type": "weave-net"}}]}}' >10-weave.conflist"#
    ))
    .ok();

    // These are Weave Net's files.
    let before = files();
    assert!(setup("--remove").starts_with("nothing to remove"));
    assert_eq!(files(), before);

    setup("");
    assert!(setup("--remove").starts_with("removed"));
    assert_eq!(files(), "loopback\n05-other.conf\n");

    setup("");
    fs::remove_file(conf.join("10-weave.conflist")).unwrap();
    assert!(setup("--remove").contains("found no"));
}
