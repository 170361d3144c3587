//! Copies between real directories, over a socket pair.

use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::os::unix::net::UnixStream;
use std::process::Command;
use std::sync::atomic::Ordering;

use lab::scratch::Scratch;
use proptest::prelude::*;

use super::*;

const KEY: [u8; 32] = [7; 32];

/// A stream that breaks after it has written some bytes.
struct Breaking(UnixStream, usize);

impl Read for Breaking {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer)
    }
}

impl Write for Breaking {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if bytes.len() > self.1 {
            self.0.shutdown(std::net::Shutdown::Both)?;
        }
        self.1 = self.1.saturating_sub(bytes.len());
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Copies with at most this many bytes from the sender.
fn copy(from: &Path, to: &Path, budget: usize) -> io::Result<()> {
    let (near, far) = UnixStream::pair()?;
    let progress = AtomicU64::new(0);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut channel = Channel::new(far, KEY, false);
            receive(&mut channel, to).inspect_err(|error| channel.fail(error))
        });
        send(
            &mut Channel::new(Breaking(near, budget), KEY, true),
            from,
            &progress,
        )
    })?;
    assert_eq!(progress.load(Ordering::Relaxed), size_of(from)?);
    Ok(())
}

/// Returns the directories `from` and `to`, after a script has filled them.
fn trees(scratch: &Scratch, script: &str) -> [PathBuf; 2] {
    let mut shell = Command::new("sh");
    shell.current_dir(scratch.path()).arg("-ec");
    assert!(
        shell
            .arg(format!("mkdir from to; cd from; {script}"))
            .status()
            .unwrap()
            .success()
    );
    ["from", "to"].map(|name| scratch.path().join(name))
}

#[test]
fn a_copy_keeps_links_holes_modes_times_and_attributes() {
    let scratch = Scratch::new("transfer-exact");
    let script = "mkdir -p a/$(printf '%0200d' 1) empty; echo one >a/file; ln a/file link; ln -s ..//x/./y/ a/symbolic; mkfifo pipe
        chmod 2750 a; chmod 4711 link; touch -d @0 empty \"$(printf 'odd\\377\\n.')\"; truncate -s 1G sparse; echo stale >../to/stale";
    let [from, to] = trees(&scratch, script);
    let sparse = File::options()
        .write(true)
        .open(from.join("sparse"))
        .unwrap();
    sparse.write_all_at(b"middle", 1 << 29).unwrap();
    for path in ["a", "link"] {
        xattr::set(from.join(path), "user.note", b"two\nlines\0").unwrap();
    }

    copy(&from, &to, 1 << 20).unwrap();
    let metadata = |path: &str| to.join(path).symlink_metadata().unwrap();
    assert_eq!(metadata("link").ino(), metadata("a/file").ino());
    assert_eq!(
        (
            metadata("a").mode() & 0o7777,
            metadata("link").mode() & 0o7777
        ),
        (0o2750, 0o4711)
    );
    assert_eq!(
        (metadata("empty").mtime(), metadata("sparse").len()),
        (0, 1 << 30)
    );
    assert!(metadata("sparse").blocks() < 1000 && !to.join("stale").exists());
    assert_eq!(
        fs::read_link(to.join("a/symbolic")).unwrap().as_os_str(),
        "..//x/./y/"
    );
    assert_eq!(
        xattr::get(to.join("a"), "user.note").unwrap().unwrap(),
        b"two\nlines\0"
    );

    let mut middle = [0; 6];
    File::open(to.join("sparse"))
        .unwrap()
        .read_exact_at(&mut middle, 1 << 29)
        .unwrap();
    assert_eq!(&middle, b"middle");
}

#[test]
fn a_broken_copy_goes_on_with_the_files_that_are_missing_or_wrong() {
    let scratch = Scratch::new("transfer-resumed");
    let [from, to] = trees(
        &scratch,
        "for n in 1 2 3 4 5 6; do head -c 1000000 /dev/urandom >$n; done",
    );
    copy(&from, &to, 4_500_000).unwrap_err();
    assert_eq!(
        Inventory::of(&to).unwrap().find_lost(&from),
        Some("5".into())
    );

    std::os::unix::fs::symlink("1", to.join("0")).unwrap();
    assert_eq!(
        Inventory::of(&to).unwrap().find_lost(&from),
        Some("0".into())
    );

    // After a power failure, a file can have its size and its time without its data.
    let damaged = File::options().write(true).open(to.join("1")).unwrap();
    let time = damaged.metadata().unwrap().modified().unwrap();
    damaged
        .write_all_at(&[0; 100], 0)
        .and_then(|()| damaged.set_modified(time))
        .unwrap();

    copy(&from, &to, 3_100_000).unwrap();
    assert_eq!(Inventory::of(&from).unwrap().find_lost(&to), None);
}

#[test]
fn the_sender_learns_why_the_receiver_fails() {
    let scratch = Scratch::new("transfer-failing");
    let [from, to] = trees(&scratch, "rmdir ../to");
    assert!(
        copy(&from, &to, usize::MAX)
            .unwrap_err()
            .to_string()
            .contains("No such file")
    );
}

#[test]
fn a_frame_under_another_key_is_refused() {
    let (near, far) = UnixStream::pair().unwrap();
    Channel::new(near, [8; 32], true).send(&1).unwrap();
    let error = Channel::new(far, KEY, false).receive::<u8>().unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::InvalidData);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn no_archive_writes_outside_its_directory(entries in prop::collection::vec(("(\\.\\.?|a|/)(/(\\.\\.|a|secret)){0,2}", 0..4_usize), 1..6)) {
        let scratch = Scratch::new("transfer-confined");
        let [outside, to] = ["outside", "to"].map(|name| scratch.path().join(name));
        fs::create_dir(&outside).and_then(|()| fs::create_dir(&to)).unwrap();
        fs::write(outside.join("secret"), "kept").unwrap();
        let before = tree::digest(&outside).unwrap();

        let kinds = [tar::EntryType::Directory, tar::EntryType::Symlink, tar::EntryType::Regular, tar::EntryType::Link];
        let mut builder = tar::Builder::new(Vec::new());
        for (path, kind) in [(".".to_owned(), 0)].into_iter().chain(entries) {
            let data: &[u8] = if kind == 1 || kind == 2 { b"../outside" } else { b"" };
            let mut header = tar::Header::new_gnu();
            header.set_metadata(&to.metadata().unwrap());
            header.set_entry_type(kinds[kind]);
            header.set_size(data.len() as u64);
            header.set_link_name("a/secret").unwrap();
            // It stays in the scratch directory, even if the check were wrong.
            let path = if path.starts_with('/') { format!("{}{path}", outside.display()) } else { path.replacen("../..", "../outside", 2) };
            header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
            header.set_cksum();
            builder.append_pax_extensions([("WEFT.extras", &br#"{"modified":[1,2]}"#[..])]).unwrap();
            builder.append(&header, data).unwrap();
        }

        let _ = unpack(builder.into_inner().unwrap().as_slice(), &to);
        prop_assert_eq!(tree::digest(&outside).unwrap(), before);
        prop_assert_eq!(outside.join("secret").metadata().unwrap().nlink(), 1);
        prop_assert_eq!(fs::read_dir(scratch.path()).unwrap().count(), 2);
    }
}
