//! `weft compose` spreads an application that already runs with data over two hosts, and the driver guards that data.

use std::os::unix::fs::MetadataExt;

use lab::host::Answer;
use lab::polling::wait_until;

use super::compose_site::Site;

/// `db` has only an anonymous volume, which Docker fills from the image. `web` and `worker` share a named one.
const SHOP: &str = r#"
x-service: &service { image: busybox, command: sleep 1000, stop_signal: KILL }
services:
  db: { <<: *service, command: httpd -f -h /bin, volumes: [/bin], networks: [back] }
  web: { <<: *service, depends_on: [db], volumes: ["media:/media"], networks: [front, back] }
  worker: { <<: *service, volumes: ["media:/media"], networks: [front] }
networks: { front: {}, back: { internal: true } }
volumes: { media: {} }
"#;
const OWN_LINES: &str = "# mine\nservices: { web: { environment: [OWN=kept] } }\n";
const OVERRIDE: &str = "shop/docker-compose.override.yml";

/// Runs a script in the project's directory, on Docker's own socket.
fn in_shop(site: &Site, host: usize, script: &str) -> Answer {
    let host = &site.hosts[host];
    host.shell(&format!("cd {}\n{script}", host.path("shop").display()))
}

fn assert_says(answer: &Answer, words: &str) {
    let has_words = answer.err.contains(words) || answer.out.contains(words);
    assert!(answer.code != 0 && has_words, "{words}: {answer:?}");
}

/// Runs `weft compose`, and returns the commands that it prints.
fn place(site: &Site, host: usize, services: &str) -> Vec<String> {
    let printed = in_shop(site, host, &format!("weft compose {services}")).ok();
    let commands = printed.lines().filter_map(|line| line.strip_prefix("    "));
    commands.map(str::to_owned).collect()
}

fn wait_for_rows(site: &Site) {
    let fetch = "docker exec shop-web-1 timeout 5 wget -qO- db/rows";
    wait_until("web to read the rows", || {
        in_shop(site, 0, fetch).out == "rows\n"
    });
}

#[test]
#[ignore = "needs root, Docker and Compose"]
fn a_running_application_is_spread_and_keeps_its_data() {
    let Some(site) = Site::new(2, 246, false) else {
        return;
    };
    site.write_project("shop", SHOP);
    std::fs::write(site.hosts[0].path(OVERRIDE), OWN_LINES).expect("the directory is writable");
    let start = "docker-compose up -d
        docker exec shop-db-1 sh -c 'echo rows >/bin/rows'
        docker exec shop-web-1 sh -c 'echo photo >/media/upload'";
    in_shop(&site, 0, start).ok();

    in_shop(
        &site,
        0,
        "docker run -d --stop-timeout 0 --name proxy --net shop_front lab/busybox sleep 999",
    )
    .ok();

    let containers = || in_shop(&site, 0, "docker ps -q").ok();
    let before = containers();
    let commands = place(&site, 0, "web worker");
    assert_eq!(containers(), before);
    check_refusals_beside_old_containers(&site);

    let (removal, migration) = commands.split_last().expect("it prints commands");
    in_shop(&site, 0, &migration.join("\n")).ok();
    let kept = in_shop(
        &site,
        0,
        "docker exec shop-web-1 sh -c 'cat /media/upload; echo $OWN'",
    );
    assert_eq!(kept.ok(), "photo\nkept\n");

    in_shop(
        &site,
        0,
        "docker exec proxy ping -c1 web && docker rm -f proxy",
    )
    .ok();

    move_database(&site);
    in_shop(&site, 0, removal).ok();
    wait_for_rows(&site);
    in_shop(&site, 1, "docker-compose up -d --force-recreate").ok();
    wait_for_rows(&site);

    check_unlisted_service(&site);
    check_files(&site);
}

/// The first host still runs the whole application on Docker's bridges.
fn check_refusals_beside_old_containers(site: &Site) {
    in_shop(site, 1, "chown 1234:1234 compose.yaml").ok();
    place(site, 1, "worker");
    let created = site.hosts[1].path("shop/compose.override.yaml");
    assert_eq!(created.metadata().expect("it was created").uid(), 1234);

    wait_until("the first host to describe its containers", || {
        site.hosts[1]
            .weft(&["ps", "--all-hosts"])
            .out
            .matches("shop-")
            .count()
            == 3
    });
    assert_says(
        &in_shop(site, 1, "docker-compose up -d"),
        "worker would get a separate copy of media",
    );
    assert_says(&site.hosts[1].shell("weft doctor"), "[compose-stopped]");
    in_shop(site, 1, "docker-compose down --volumes").ok();
}

/// Copies the data by hand, from a container that has never been on Weft.
fn move_database(site: &Site) {
    place(site, 1, "db");
    assert_says(
        &in_shop(site, 1, "docker-compose up -d"),
        "/bin is new or empty here, but has files on host1",
    );

    let archive = site.hosts[0].path("db.tar").display().to_string();
    let tar = "docker run --rm -i --volumes-from shop-db-1 busybox busybox tar";
    in_shop(
        site,
        0,
        &format!("{tar} -c /bin/rows </dev/null >{archive}"),
    )
    .ok();
    let cut_short = "docker run --rm --volumes-from shop-db-1 busybox sh -c ': >/bin/rows'";
    let with_half = in_shop(site, 1, &format!("{cut_short}; docker-compose up -d"));
    assert_says(&with_half, "--claim db");
    let with_all = format!("{tar} -x <{archive}; docker-compose up -d");
    in_shop(site, 1, &with_all).ok();
}

/// The proxy leaves the decision to the driver.
fn check_unlisted_service(site: &Site) {
    let through_proxy = format!("DOCKER_HOST={} docker-compose", site.engines[1].proxy_url());
    assert_says(
        &in_shop(site, 1, &format!("{through_proxy} up -d worker")),
        "this host does not run the service worker",
    );
    let settings = "docker inspect -f '{{.Path}} {{len .HostConfig.DNS}} {{len .HostConfig.DNSSearch}}' shop-worker-1";
    assert_eq!(in_shop(site, 1, settings).ok(), "sleep 0 0\n");

    site.hosts[1]
        .weft(&["config", "set", "compose-shared", "shop=media"])
        .ok();
    let one_off = format!("{through_proxy} run --rm -T worker sh -c 'sleep 1; echo done'");
    assert_eq!(in_shop(site, 1, &one_off).ok(), "done\n");
}

fn check_files(site: &Site) {
    let text = || std::fs::read_to_string(site.hosts[0].path(OVERRIDE)).expect("it exists");
    let written = text();
    assert!(written.starts_with(OWN_LINES), "{written}");

    assert_says(
        &in_shop(site, 0, "weft compose wbe"),
        "its services are: db web worker",
    );
    let again = in_shop(site, 0, "weft compose --json worker web").ok();
    assert!(
        again.replace(' ', "").contains(r#""changed":false"#),
        "{again}"
    );
    assert_eq!(text(), written);

    in_shop(site, 0, "weft compose --undo").ok();
    assert_eq!(text(), OWN_LINES);
    let named = place(site, 0, "-f compose.yaml web worker");
    assert!(
        named[0].ends_with("-f compose.yaml -f compose.weft.yaml up -d"),
        "{named:?}"
    );
    assert_eq!(text(), OWN_LINES);
}
