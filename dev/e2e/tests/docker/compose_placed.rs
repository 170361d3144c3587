//! A project whose placement is in its own files survives deploys, moves with its data, and never gets a second database.

use lab::health_conditions::{wait_over, wait_trouble};
use lab::host::Answer;
use lab::polling::wait_until;

use super::compose_site::Site;

/// `db` serves its volume. `./settings` is in version control, and writable as in many public files.
const SHOP: &str = r#"
x-service: &service { image: busybox, command: sleep 1000, stop_signal: KILL }
services:
  db: { <<: *service, command: httpd -f -h /data, volumes: ["data:/data", "./settings:/settings", "./log:/log"] }
  web: { <<: *service, depends_on: [db], volumes: ["cache:/cache"], labels: { weft.compose.separate: cache } }
  tool: { <<: *service, profiles: [tools], depends_on: [db] }
volumes: { data: {}, cache: {} }
"#;

/// Runs a script in the project's directory.
fn in_shop(site: &Site, host: usize, script: &str) -> Answer {
    let host = &site.hosts[host];
    host.shell(&format!("cd {}\n{script}", host.path("shop").display()))
}

/// Runs a script in the project's source directory, where no daemon is found.
fn on_laptop(site: &Site, script: &str) -> Answer {
    let directory = site.lab.directory().join("laptop");
    let directory = directory.display();
    site.hosts[0].shell(&format!(
        "mkdir -p {directory}/shop; cd {directory}/shop; export WEFT_STATE_DIR={directory} WEFT_RUN_DIR={directory} DOCKER_HOST=unix:///none\n{script}"
    ))
}

/// Replaces a host's directory by the laptop's, and starts what it says.
fn deploy(site: &Site, host: usize) -> Answer {
    let (from, to) = (
        site.lab.directory().join("laptop/shop"),
        site.hosts[host].path("shop"),
    );
    let (from, to) = (from.display(), to.display());
    site.hosts[host].shell(&format!(
        "mkdir -p {to}; cd {to}; rm -rf .weft *.yaml; cp -a {from}/. .; docker-compose --profile tools up -d"
    ))
}

fn assert_says(answer: &Answer, words: &str) {
    let has_words = answer.err.contains(words) || answer.out.contains(words);
    assert!(answer.code != 0 && has_words, "{words}: {answer:?}");
}

/// Waits until `web` on the second host gets only these rows.
fn wait_for_rows(site: &Site, rows: &str) {
    let fetch = "docker exec shop-web-1 sh -c 'for _ in 1 2 3 4 5 6; do timeout 2 wget -qO- db/rows || echo none; done' | sort -u";
    wait_until(rows, || in_shop(site, 1, fetch).out.trim() == rows);
}

#[test]
#[ignore = "needs root, Docker and Compose"]
fn a_placed_project_is_deployed_and_moved_and_keeps_one_database() {
    let Some(site) = Site::new(2, 250, false) else {
        return;
    };
    check_users_files_stay_as_they_are(&site);
    on_laptop(
        &site,
        &format!(
            "cat >compose.yaml <<'END'{SHOP}END\nmkdir settings; echo tuned >settings/db.conf; touch log"
        ),
    )
    .ok();
    assert_says(
        &on_laptop(&site, "weft compose db=host1"),
        "have no host: tool web",
    );
    on_laptop(
        &site,
        "weft compose db=host1 web=host1,host2 '*=host2'; weft compose --check",
    )
    .ok();
    let without_weft =
        "WEFT_COMPOSE=.weft/without-weft.yaml docker-compose config --services | sort";
    assert_eq!(on_laptop(&site, without_weft).ok(), "db\nweb\n");

    for host in 0..2 {
        deploy(&site, host).ok();
    }
    in_shop(
        &site,
        0,
        "docker exec shop-db-1 sh -c 'echo first >/data/rows'",
    )
    .ok();
    wait_for_rows(&site, "first");
    let status = site.hosts[1].weft(&["compose", "--status"]).ok();
    let rows = status
        .lines()
        .skip(2)
        .map(|line| Vec::from_iter(line.split_whitespace().take(4)).join(" "));
    assert_eq!(
        Vec::from_iter(rows).join(", "),
        "db host1 running busybox, tool host2 running busybox, web host1 running busybox, web host2 running busybox"
    );

    check_outdated_placement(&site);
    check_copy_on_a_bridge(&site);
    check_refused_moves(&site);
    check_failed_move(&site);
    check_move(&site);
    check_return_of_a_replaced_host(&site);
    check_crash_loop(&site);
}

fn check_users_files_stay_as_they_are(site: &Site) {
    let service = r"services:\r\n  web:\r\n    image: busybox";
    let script = format!(
        "printf '{service}' | iconv -t utf-16 >real; cp real before; ln -s real compose.yaml
        weft compose web=host1; weft compose --check; iconv -f utf-16 real | grep -q BEGIN
        weft compose --undo; test -L compose.yaml; cmp real before; rm compose.yaml real before; test -z \"$(ls -A)\""
    );
    on_laptop(site, &script).ok();

    let block = format!(
        r"printf '{service}\n    environment:\n      TOKEN: |\n        true' >compose.yaml; weft compose web=host1"
    );
    assert_says(&on_laptop(site, &block), "end that file with a line break");
    assert_eq!(
        on_laptop(site, "tail -c 4 compose.yaml; ls -A").ok(),
        "truecompose.yaml\n"
    );
}

fn check_outdated_placement(site: &Site) {
    for (change, missing) in [
        ("s/^services:/&\\n  job: *service/", "the service job"),
        (
            "s/^  web: {/& networks: [default, back],/; s/^volumes:/networks: { back: {} }\\n&/",
            "the network shop_back",
        ),
    ] {
        on_laptop(
            site,
            &format!("cp compose.yaml ../former; sed -i '{change}' compose.yaml"),
        )
        .ok();
        assert_ne!(on_laptop(site, "weft compose --check").code, 0);
        assert_says(&deploy(site, 1), &format!("lacks {missing}"));
        on_laptop(site, "cp ../former compose.yaml").ok();
    }
    in_shop(site, 1, "docker rm shop-job-1").ok();
    deploy(site, 1).ok();
}

/// Somebody starts the file without its placement, so that no driver of Weft is asked.
fn check_copy_on_a_bridge(site: &Site) {
    let file = "services: { db: { image: busybox, command: sleep 1000, network_mode: bridge, volumes: [data:/data] } }\nvolumes: { data: }";
    in_shop(
        site,
        1,
        &format!("cd /; echo '{file}' | docker-compose -p shop -f - up -d"),
    )
    .ok();
    assert!(
        wait_trouble(&site.hosts[1], "compose-misplaced").contains("would start without its data")
    );
    in_shop(site, 1, "docker rm shop-db-1; docker volume rm shop_data").ok();
    wait_over(&site.hosts[1], "compose-misplaced");
}

/// Returns the directory of the volume `data` on a host.
fn data(site: &Site, host: usize) -> String {
    site.engines[host].docker(&["volume", "inspect", "-f", "{{.Mountpoint}}", "shop_data"])
}

fn check_refused_moves(site: &Site) {
    let fill = "for n in 1 2 3; do head -c 3000000 /dev/urandom >$n; done; chown 70:71 . 1; chmod 2750 .; ln 2 link";
    in_shop(site, 0, &format!("cd {}; {fill}", data(site, 0))).ok();
    assert_says(
        &in_shop(site, 0, "weft compose --move db"),
        "no other host waits for db",
    );

    on_laptop(site, "weft compose db=host2 web=host2").ok();
    deploy(site, 0).ok();
    assert!(
        wait_trouble(&site.hosts[0], "compose-misplaced")
            .contains("the placement no longer says so")
    );
    assert_says(&deploy(site, 1), "--move db' on host1");

    in_shop(site, 0, "echo line >log").ok();
    assert_says(
        &in_shop(site, 0, "weft compose --move db"),
        "the file ./log differs",
    );
    in_shop(site, 1, "echo line >log; echo local >settings/mine").ok();
    assert_says(
        &in_shop(site, 0, "weft compose --move db"),
        "has a file mine that would be lost",
    );
    in_shop(site, 1, "rm settings/mine").ok();
}

/// The new host's disk is full.
fn check_failed_move(site: &Site) {
    let daemon = site.hosts[1].daemon_pid().expect("it runs");
    let mount = format!("nsenter -t {daemon} -m mount -t tmpfs -o size=5m small");
    in_shop(site, 1, &format!("{mount} {}", data(site, 1))).ok();
    let failed = in_shop(site, 0, "weft compose --move db");
    assert_says(&failed, "No space left");
    assert_says(&failed, "db runs here again");
    assert_says(
        &in_shop(site, 1, "docker start shop-db-1"),
        "without its data",
    );
    assert_says(
        &in_shop(site, 1, "weft compose --claim db"),
        "only a part of a copy",
    );
    wait_for_rows(site, "first");
    in_shop(
        site,
        1,
        &format!("nsenter -t {daemon} -m umount {}", data(site, 1)),
    )
    .ok();
}

fn check_move(site: &Site) {
    in_shop(
        site,
        0,
        "docker exec shop-db-1 sh -c 'echo second >/data/rows'; weft compose --move db",
    )
    .ok();
    wait_for_rows(site, "second");
    let describe = |host| {
        in_shop(
            site,
            host,
            &format!(
                "cd {}; stat -c '%n %a %u:%g %h %y' . *; sha256sum *",
                data(site, host)
            ),
        )
        .ok()
    };
    assert_eq!(describe(0), describe(1));
    assert_says(
        &in_shop(site, 0, "docker start shop-db-1"),
        "the valid copy of",
    );
    assert_says(
        &in_shop(site, 0, "weft compose --claim db"),
        "stop that first",
    );

    // A fresh clone creates the directory again, under the running container.
    in_shop(
        site,
        1,
        "mv settings ../former; cp -a ../former settings; weft reload",
    )
    .ok();
    wait_for_rows(site, "second");
    assert!(!site.hosts[0].weft(&["ps"]).ok().contains("weft-move"));
}

/// The first host takes the service back with its outdated data while the second is cut off.
fn check_return_of_a_replaced_host(site: &Site) {
    site.hosts[1].weft(&["stop"]).ok();
    site.hosts[0].weft(&["restart"]).ok();
    on_laptop(site, "weft compose db=host1").ok();
    in_shop(
        site,
        0,
        "docker rm -f shop-db-1 shop-web-1; docker volume rm shop_data; rm -r settings",
    )
    .ok();
    assert_says(&deploy(site, 0), "is on host2, which does not answer");
    in_shop(site, 0, "weft compose --claim db; docker-compose up -d; docker exec shop-db-1 sh -c 'echo restored >/data/rows'").ok();

    site.launch(1);
    for host in &site.hosts {
        wait_trouble(host, "compose-second-copy");
    }
    wait_for_rows(site, "restored");
    site.hosts[1].weft(&["compose", "--claim", "db"]).ok();
    wait_for_rows(site, "second");
    in_shop(site, 0, "docker rm -f shop-db-1").ok();
    wait_over(&site.hosts[1], "compose-second-copy");
}

fn check_crash_loop(site: &Site) {
    on_laptop(
        site,
        "sed -i 's/^  tool: {/& command: busybox false, restart: always,/' compose.yaml",
    )
    .ok();
    deploy(site, 1).ok();
    assert!(wait_trouble(&site.hosts[1], "compose-crashing").contains("shop-tool-1"));
    wait_until("the other host to list it", || {
        site.hosts[0]
            .weft(&["ps", "--all-hosts"])
            .out
            .contains("restarting")
    });
    in_shop(site, 1, "docker rm -f shop-tool-1").ok();
    wait_over(&site.hosts[1], "compose-crashing");
}
