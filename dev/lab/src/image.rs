//! Container images that need no registry.

use std::fs;
use std::path::{Path, PathBuf};

use crate::Outcome;
use crate::program::{command, find, libraries, output};

/// The name of the image of [`busybox`].
pub const BUSYBOX: &str = "localhost/busybox:latest";

/// The name of the image of [`weft`].
pub const WEFT: &str = "localhost/weft:latest";

/// What containers can run.
const PROGRAMS: [&str; 22] = [
    "cat", "date", "echo", "env", "grep", "head", "hostname", "id", "ip", "nslookup", "ping", "sh",
    "sleep", "touch", "tr", "wc", "md5sum", "kill", "httpd", "wget", "mkdir", "timeout",
];

/// Packs `$ROOT` as the only layer of an image, in the current directory.
const PACK: &str = r#"
tar -C "$ROOT" -cf layer.tar .
case $(uname -m) in x86_64) architecture=amd64 ;; aarch64) architecture=arm64 ;; *) architecture=$(uname -m) ;; esac
printf '{"os":"linux","architecture":"%s","config":{%s,"Env":["PATH=/usr/sbin:/usr/bin:/bin"]},
    "rootfs":{"type":"layers","diff_ids":["sha256:%s"]}}' "$architecture" "$START" "$(sha256sum layer.tar | head -c 64)" >config.json
printf '[{"Config":"config.json","RepoTags":["%s"],"Layers":["layer.tar"]}]' "$NAME" >manifest.json
tar --remove-files -cf "$ARCHIVE" manifest.json config.json layer.tar
"#;

/// Fills a directory with busybox and nothing else.
pub fn fill_with_busybox(root: &Path) -> Outcome<()> {
    let bin = root.join("bin");
    let busybox = find("busybox").ok_or("busybox is not installed")?;
    let link = |name: &&str| std::os::unix::fs::symlink("busybox", bin.join(name));
    fs::create_dir_all(&bin)
        .and_then(|()| fs::copy(&busybox, bin.join("busybox")))
        .and_then(|_| PROGRAMS.iter().try_for_each(link))
        .map_err(|error| format!("{}: {error}", bin.display()))?;

    // The busybox that most machines have for their initramfs is linked dynamically.
    add_libraries(&busybox, root)
}

/// Copies the libraries of a program below a directory.
pub fn add_libraries(program: &Path, root: &Path) -> Outcome<()> {
    for library in libraries(program) {
        output(command("cp").arg("--parents").arg(library).arg(root))?;
    }
    Ok(())
}

/// Adds programs of this machine to a directory, and returns an archive of that for `docker import`.
pub fn with_programs(root: &Path, names: &[&str]) -> Outcome<PathBuf> {
    for name in names {
        let program = find(name).ok_or_else(|| format!("{name} is not installed"))?;
        output(
            command("install")
                .arg("-D")
                .arg(&program)
                .arg(root.join("bin").join(name)),
        )?;
        add_libraries(&program, root)?;
    }
    let archive = root.with_extension("tar");
    output(
        command("tar")
            .arg("-cf")
            .arg(&archive)
            .arg("-C")
            .arg(root)
            .arg("."),
    )?;
    Ok(archive)
}

/// The Dockerfile instructions for the archive of [`nginx`].
pub const NGINX_SETTINGS: [&str; 2] = [
    "WORKDIR /data",
    r#"CMD ["nginx", "-e", "stderr", "-c", "/etc/nginx.conf"]"#,
];

/// Like [`with_programs`], for an nginx that serves port 80 and logs requests to its output, as the public image does.
pub fn nginx(root: &Path) -> Outcome<PathBuf> {
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let temporary = String::from_iter(temporary.map(|kind| format!("{kind}_temp_path /data;")));
    let settings = format!(
        "daemon off; user root; pid /data/pid; events {{}} http {{ {temporary} access_log /dev/stdout; server {{ return 200; }} }}"
    );
    let files = [
        ("nginx.conf", &*settings),
        ("passwd", "root:x:0:0:::\n"),
        ("group", "root:x:0:\n"),
    ];
    let etc = root.join("etc");
    let written = fs::create_dir_all(&etc).and_then(|()| {
        files
            .iter()
            .try_for_each(|(name, text)| fs::write(etc.join(name), text))
    });
    written.map_err(|error| format!("{}: {error}", etc.display()))?;
    with_programs(root, &["nginx"])
}

/// Packs a directory as an archive beside it, which containerd and Podman can import. `start` is the image's `Cmd` or
/// `Entrypoint`, as a member of a JSON object.
pub fn pack(name: &str, root: &Path, start: &str) -> Outcome<PathBuf> {
    let archive = root.with_extension("tar");
    let mut pack = command("sh");
    pack.args(["-ec", PACK])
        .current_dir(root.with_file_name(""));
    pack.env("ROOT", root).env("ARCHIVE", &archive);
    output(pack.env("NAME", name).env("START", start)).map(|_| archive)
}

/// Builds the archive of [`BUSYBOX`] in a directory. Its containers sleep unless they are given a command.
pub fn busybox(directory: &Path) -> Outcome<PathBuf> {
    let root = directory.join("busybox");
    fill_with_busybox(&root)?;
    pack(BUSYBOX, &root, r#""Cmd":["sleep","1000000"]"#)
}

/// Builds the archive of the image that holds a pod's namespaces.
pub fn pause(directory: &Path) -> Outcome<PathBuf> {
    let root = directory.join("pause");
    fill_with_busybox(&root)?;
    pack(
        "localhost/pause:latest",
        &root,
        r#""Entrypoint":["sleep","1000000"]"#,
    )
}

/// Builds the archive of [`WEFT`]. Unlike the image of `cargo xtask package`, it is made of this machine's files, and so needs no download.
pub fn weft(directory: &Path, program: &Path, cni_plugins: &Path) -> Outcome<PathBuf> {
    let root = directory.join("weft-image");
    add_firewall(&root)?;
    output(
        command("strip")
            .arg("-o")
            .arg(root.join("usr/sbin/weft"))
            .arg(program),
    )?;
    add_libraries(program, &root)?;
    add_weave_command(&root, "/usr/sbin/weft")?;
    add_reference_plugins(&root, cni_plugins)?;
    pack(WEFT, &root, r#""Entrypoint":["weft"]"#)
}

/// Links `weave` to the image's `weft`, on the path and where Weave Net's image has it.
pub fn add_weave_command(root: &Path, weft: &str) -> Outcome<()> {
    for directory in ["usr/bin", "home/weave"].map(|path| root.join(path)) {
        fs::create_dir_all(&directory)
            .and_then(|()| std::os::unix::fs::symlink(weft, directory.join("weave")))
            .map_err(|error| format!("{}: {error}", directory.display()))?;
    }
    Ok(())
}

/// Copies the CNI reference plugins that Weft installs on a node without them, and links the image's C library beside them.
pub fn add_reference_plugins(root: &Path, cni_plugins: &Path) -> Outcome<()> {
    const STEPS: &str = r#"
        mkdir -p usr/lib/weft/cni
        cp "$1/loopback" "$1/portmap" usr/lib/weft/cni/
        in_image() { find lib* -type f -name "$1" | sort | head -n 1 | grep .; }
        loader=$(in_image 'ld-linux-*')
        library=$(in_image libc.so.6)
        ln -s "/$loader" usr/lib/weft/cni/ld.so
        ln -s "/$library" usr/lib/weft/cni/libc.so.6"#;
    let mut shell = command("sh");
    shell.args(["-ec", STEPS, "sh"]).arg(cni_plugins);
    output(shell.current_dir(root)).map(drop)
}

/// Copies `nft` and `iptables` below a directory.
pub fn add_firewall(root: &Path) -> Outcome<()> {
    let prepare =
        "mkdir -p usr/sbin var run; ln -s ../run var/run; cp -RL --parents /usr/lib/*/xtables .";
    fs::create_dir_all(root).map_err(|error| format!("{}: {error}", root.display()))?;
    output(command("sh").args(["-ec", prepare]).current_dir(root))?;

    let iptables = ["iptables", "iptables-nft", "iptables-legacy"];
    let restorers = iptables.map(|name| format!("{name}-restore"));
    for name in restorers
        .iter()
        .map(String::as_str)
        .chain(iptables)
        .chain(["nft"])
    {
        let program = find(name).ok_or_else(|| format!("{name} is not installed"))?;
        output(command("cp").arg(&program).arg(root.join("usr/sbin")))?;
        add_libraries(&program, root)?;
    }

    // Some extensions of iptables need the mathematics library.
    let awk = find("awk").ok_or("awk is not installed")?;
    add_libraries(&awk, root)
}
