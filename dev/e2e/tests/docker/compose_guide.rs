//! The guide to Compose with a real Traefik, Prometheus and Redis, and the recipes.

use std::collections::BTreeSet;

use lab::guide::{blocks, section};
use lab::host::Answer;
use lab::namespace::run;
use lab::polling::{during, wait_for, wait_until};
use lab::program::Running;
use parking_lot::Mutex;

use super::compose_site::{Site, shell_in};
use super::reader::{import_redis, run_from_mounts};

const GUIDE: &str = include_str!("../../../../docs/compose.md");
const DIRECTORY: &str = include_str!("../../../../docs/directory.md");
const RECIPES: &str = include_str!("../../../../docs/recipes.md");

/// Returns a function that requests the host name of a replica through Traefik.
fn client(site: &Site) -> impl Fn() -> Answer + Send + Sync + use<> {
    let (namespace, address) = (
        site.hosts[0].namespace.name().to_owned(),
        site.hosts[0].address(0),
    );
    move || {
        let mut curl = lab::netns::entered(&namespace, "curl");
        curl.args([
            "-fsS",
            "--noproxy",
            "*",
            "-m",
            "20",
            "-H",
            "Host: shop.example.com",
        ]);
        Answer::new(&run(curl.arg(format!("http://{address}/hostname"))))
    }
}

fn wait_for_replicas(site: &Site, count: usize) {
    let request = client(site);
    wait_for("requests to reach each replica", || {
        let replies = BTreeSet::from_iter((0..4 * count).map(|_| request().out));
        (replies.len() == count && !replies.contains("")).ok_or_else(|| format!("{replies:?}"))
    });
}

#[test]
#[ignore = "needs root, Docker, Compose, Traefik, Prometheus and Redis"]
fn the_guide_works_on_three_hosts() {
    let Some(traefik) = lab::bundle::TRAEFIK.require() else {
        return;
    };
    let Some(site) = Site::new(3, 220, false) else {
        return;
    };
    import_redis(&site.engines, site.lab.directory());
    site.clone_project("shop", blocks(GUIDE, "yaml")[0]);

    let in_place_of_image = run_from_mounts(&traefik.join("bin/traefik"));
    let follow_part = |part: &str| {
        let part = part.replace("traefik:v3", &in_place_of_image);
        site.follow(&part, |host| shell_in(host, "shop"));
    };
    follow_part(DIRECTORY);

    let follow = |heading| follow_part(section(GUIDE, heading));
    for heading in [
        "Start",
        "See the whole project",
        "What Weft refuses",
        "Put Traefik in front",
        "Scale",
    ] {
        follow(heading);
    }
    wait_for_replicas(&site, 3);
    check_prometheus(&site);
    check_the_socket_gives_nothing_away(&site);
    super::directory::check_networks_of_another_host(&site);

    let (request, failures) = (client(&site), Mutex::new(Vec::new()));
    let load = || {
        failures
            .lock()
            .extend(Some(request()).filter(|reply| reply.code != 0))
    };
    during(load, || {
        for host in &site.hosts {
            host.weft(&["upgrade"]).ok();
        }
        wait_for_replicas(&site, 3);
    });
    assert!(failures.lock().is_empty(), "{failures:?}");

    follow("Redeploy");
    wait_for_replicas(&site, 3);
    follow("Move a service");

    site.switch_off(2);
    follow("When a host dies");
    wait_for_replicas(&site, 1);
    wait_until("one address to remain", || {
        let found = site.hosts[0].weft(&["dns-lookup", "web.shop.weave.local"]);
        found.out.lines().count() == 1
    });
    follow("Remove the application");
}

fn check_prometheus(site: &Site) {
    let host = &site.hosts[0];
    let settings = host.path("prometheus.yml");
    let example = blocks(DIRECTORY, "yaml")[0]
        .replace("prometheus.scrape", "traefik.enable")
        .replace("front", "shop_default");
    std::fs::write(&settings, site.translate(0, &example)).expect("the directory is writable");

    let mut prometheus = host.namespace.entered(lab::require::program("prometheus"));
    prometheus
        .arg("--config.file")
        .arg(&settings)
        .arg("--storage.tsdb.path")
        .arg(host.path("samples"));
    let _prometheus =
        Running::start(prometheus.arg("--web.listen-address=127.0.0.1:9090")).expect("it starts");

    let replicas = host.weft(&["dns-lookup", "web.shop.weave.local"]).ok();
    assert_eq!(replicas.lines().count(), 3, "{replicas}");
    wait_until("Prometheus to list each replica", || {
        let targets = host
            .shell("curl -s --noproxy '*' http://127.0.0.1:9090/api/v1/targets")
            .out;
        replicas
            .lines()
            .all(|address| targets.contains(&format!("\"{address}:80\"")))
    });
}

fn check_the_socket_gives_nothing_away(site: &Site) {
    let options = [
        "-l",
        "traefik.enable=false",
        "-l",
        "token=secret",
        "-e",
        "TOKEN=secret",
    ];
    site.engines[1].idle_through("private", &options);
    let socket = site.translate(0, "unix:///run/weft-directory/docker.sock");
    let docker = |arguments: &[&str]| site.engines[0].at(&socket, arguments);

    wait_until("the container to be listed", || {
        docker(&["ps"]).out.contains("private")
    });
    let described = docker(&["container", "inspect", "private"]).ok();
    assert!(
        described.contains("traefik.enable")
            && !described.contains("secret")
            && !described.contains("sleep"),
        "{described}"
    );
    assert!(
        docker(&["stop", "private"])
            .err
            .contains("Weft's directory socket is read-only")
    );
    assert!(
        !docker(&["ps"]).ok().contains("shop-db-1"),
        "it has no shared label"
    );
}

#[test]
#[ignore = "needs root and Docker"]
fn the_recipes_work() {
    let Some(site) = Site::new(2, 224, true) else {
        return;
    };
    for heading in [
        "A deployment tool with its own network",
        "Make Weft's DNS server Docker's default",
    ] {
        site.follow(section(RECIPES, heading), |_| String::new());
    }
}
