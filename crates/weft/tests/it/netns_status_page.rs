//! Tests of the status page in headless Chromium, which WebDriver controls inside a host's network namespace.

use std::path::Path;

use api::client::Endpoint;
use lab::Lab;
use lab::host::Host;
use lab::polling::wait_for;
use lab::program::Running;
use serde_json::{Value, json};

const HOSTILE: &str = "<img src=x onerror=alert(1)>";
const TAB: &str = "\u{e004}";
const RIGHT: &str = "\u{e014}";

struct Browser<'h> {
    host: &'h Host,
    session: String,
    _driver: Running,
}

impl<'h> Browser<'h> {
    fn open(host: &'h Host) -> Self {
        let mut driver = host.namespace.command("chromedriver");
        driver
            .args(["--port=9515", "--silent"])
            .env("HOME", host.directory());
        let _driver = Running::start(&mut driver).expect("it is installed");
        let mut browser = Self {
            host,
            session: String::new(),
            _driver,
        };
        let profile = format!("--user-data-dir={}", host.path("browser").display());
        let options = json!({"args": ["--headless", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", "--disable-background-networking", profile]});
        let wanted = json!({"capabilities": {"alwaysMatch": {"goog:chromeOptions": options, "goog:loggingPrefs": {"browser": "ALL"}}}});
        let session = wait_for("a browser", || browser.try_post("", &wanted));
        browser.session = format!("/{}", session["sessionId"].as_str().expect("it has an id"));
        browser.resize(1200, "light");
        browser.post("/url", &json!({"url": "http://127.0.0.1:6782/ui"}));
        browser
    }

    fn try_post(&self, path: &str, body: &Value) -> Result<Value, String> {
        let (path, body) = (format!("/session{}{path}", self.session), body.to_string());
        let request = || {
            Endpoint::Tcp("127.0.0.1:9515".to_owned()).request(
                "POST",
                &path,
                None,
                Some(("application/json", &body)),
            )
        };
        let answer = self
            .host
            .namespace
            .within(request)
            .map_err(|error| error.to_string())?;
        let value = serde_json::from_str::<Value>(&answer.body)
            .ok()
            .filter(|_| answer.status == 200);
        value.map(|mut it| it["value"].take()).ok_or(answer.body)
    }

    fn post(&self, path: &str, body: &Value) -> Value {
        self.try_post(path, body)
            .unwrap_or_else(|error| panic!("{path}: {error}"))
    }

    fn devtools(&self, command: &str, parameters: &Value) -> Value {
        self.post(
            "/goog/cdp/execute",
            &json!({"cmd": command, "params": parameters}),
        )
    }

    fn run(&self, script: &str) -> Value {
        self.post("/execute/sync", &json!({"script": script, "args": []}))
    }

    fn resize(&self, width: u32, scheme: &str) {
        let metrics = json!({"width": width, "height": if width < 600 { 1300 } else { 760 }, "deviceScaleFactor": 1, "mobile": false});
        self.devtools("Emulation.setDeviceMetricsOverride", &metrics);
        self.devtools(
            "Emulation.setEmulatedMedia",
            &json!({"features": [{"name": "prefers-color-scheme", "value": scheme}]}),
        );
    }

    fn press(&self, keys: &str) {
        let actions = keys
            .chars()
            .flat_map(|key| ["keyDown", "keyUp"].map(|kind| json!({"type": kind, "value": key})));
        self.post("/actions", &json!({"actions": [{"type": "key", "id": "keys", "actions": Vec::from_iter(actions)}]}));
    }

    /// Waits until the text of the elements of a selector has these words.
    fn wait_text(&self, selector: &str, words: &str) {
        wait_for(&format!("{words} in {selector}"), || {
            let text = self.run(&format!("return [...document.querySelectorAll('{selector}')].map(it => it.textContent).join('|')"));
            text.as_str()
                .filter(|it| it.contains(words))
                .map(drop)
                .ok_or_else(|| text.to_string())
        });
    }

    fn count(&self, selector: &str) -> Value {
        self.run(&format!(
            "return document.querySelectorAll('{selector}').length"
        ))
    }

    /// Saves a screenshot in the lab's directory, which `WEFT_TEST_KEEP` keeps.
    fn screenshot(&self, directory: &Path, name: &str) {
        let picture = self.devtools("Page.captureScreenshot", &json!({}));
        let path = directory.join(name);
        std::fs::write(&path, picture["data"].as_str().expect("it is Base64"))
            .expect("the directory is writable");
        self.host
            .shell(&format!("base64 -d {0} >{0}.png", path.display()))
            .ok();
    }

    fn assert_tidy(&self) {
        assert_eq!(self.post("/se/log", &json!({"type": "browser"})), json!([]));
        assert_eq!(
            self.run("return document.documentElement.scrollWidth <= innerWidth"),
            true
        );
    }
}

/// Replaces the daemon's answer by that of a full mesh of 200 peers with ten names each, because no test machine runs so many.
const CROWD: &str = "const real = window.fetch; window.fetch = async (...words) => {
    const it = await (await real(...words)).json(), peers = it.status.peers;
    for (let n = peers.length; n < 200; n++) {
        peers.push({name: `02:00:00:00:00:${n.toString(16)}`, nickname: `node${n}`});
        for (let other = 0; other < n; other++) it.links.push([other, n, n * other != 4700, ['fastdp', 'wireguard'][n % 2]]);
        for (let k = 0; k < 10; k++) it.status.dns.entries.push(
            {hostname: `app${n}-${k}.weave.local.`, address: `10.33.${n}.${k}`, container: 'c', peer_name: peers[n].name});
    }
    return new Response(JSON.stringify(it));
}";

/// Replaces the daemon's answer by that of a sparse mesh of 1,000 peers. The last 100 have no working link, and this host has
/// on-demand connections to 44 others.
const SPARSE: &str = "const real = window.fetch; window.fetch = async (...words) => {
    const it = await (await real(...words)).json(), peers = it.status.peers;
    it.status.sparse = true;
    for (let n = 0; n < 1000; n++) {
        for (const step of [1, 131, 277, 419]) it.links.push([n, (n + step) % 900, n < 900, 'wireguard']);
        if (n == 0) continue;
        const name = `peer${n}`, tunnel = {kind: 'sleeve', traffic: {}};
        peers.push({name, nickname: `node${n}`});
        it.status.connections.push(n % 20 == 0 && n < 900 ? {name, state: 'established', on_demand: true, tunnel}
            : {name, state: 'relayed', relay: peers[1], relay_reason: 'on-demand'});
        for (let k = 0; k < 10; k++) it.status.dns.entries.push(
            {hostname: `app${n}-${k}.weave.local.`, address: '10.33.0.1', container: 'c', peer_name: name});
    }
    return new Response(JSON.stringify(it));
}";

#[test]
fn the_page_stays_small_with_a_sparse_mesh_of_1000_peers() {
    let Some(lab) = Lab::encrypted() else { return };
    let [a] = lab.hosts(["a"]);
    a.launch(&[]);
    let browser = Browser::open(&a);
    browser.run(SPARSE);
    browser.wait_text("#summary", "1,000 peers, 4,000 backbone links");
    browser.wait_text("#troubles", "node909 and 90 more");
    browser.wait_text("#peers", "node999 (lost)");
    browser.wait_text("#more-peers", "and 800 more");
    browser.wait_text("#details td", "node20|sleeve, on demand");
    browser.screenshot(lab.directory(), "sparse");
    assert!(
        browser
            .count("*")
            .as_u64()
            .is_some_and(|elements| elements < 1500)
    );
    browser.press("/app777-7");
    browser.wait_text(
        "#details",
        "node1 (the first packet opens a direct connection)",
    );
    browser.assert_tidy();
}

#[test]
fn the_page_follows_three_daemons_and_stays_usable_with_200_peers() {
    let Some(lab) = Lab::encrypted() else { return };
    let [a, b, c] = lab.hosts(["a", "b", "c"]);
    a.launch(&[]);
    b.launch(&["--encrypted-path=wireguard", "192.168.77.1"]);
    c.launch(&["--nickname", HOSTILE, "192.168.77.1"]);
    let (web, db) = (
        lab.attached(&a, "web", &["10.32.0.1/24"]),
        lab.attached(&b, "db", &["10.32.0.2/24"]),
    );
    lab::names::name(&db, "db.weave.local");
    lab::traffic::wait_ping(&web.namespace, "10.32.0.2");
    let head = a.shell("curl -si 127.0.0.1:6782/ui; curl -s -o /dev/null -w '%{http_code}' -X POST 127.0.0.1:6782/ui/status").ok();
    assert!(
        head.contains("content-security-policy: default-src 'none'; script-src 'self';")
            && head.ends_with("405"),
        "{head}"
    );

    let browser = Browser::open(&a);
    browser.wait_text("#summary", "3 peers, 3 links, encrypted");
    browser.wait_text("#peers", HOSTILE);
    assert_eq!(browser.count("img"), 0);
    browser.press(&format!("{TAB}{TAB}{RIGHT}"));
    for words in [
        "db.weave.local|10.32.0.2",
        "wireguard, encrypted",
        " ms|",
        "/s|",
        "% of the range",
        "1 container",
        &format!("{HOSTILE}|wireguard"),
    ] {
        browser.wait_text("#details td", words);
    }
    assert_eq!(
        browser.run("return document.activeElement.textContent"),
        "b"
    );
    browser.screenshot(lab.directory(), "light");

    c.kill_everything();
    browser.wait_text("#troubles", &format!("1 peer lost: {HOSTILE}"));
    assert_eq!(browser.count("#map .lost"), 1);
    let background = "return getComputedStyle(document.body).backgroundColor";
    let light = browser.run(background);
    browser.resize(360, "dark");
    assert_ne!(browser.run(background), light);
    browser.screenshot(lab.directory(), "phone");
    browser.assert_tidy();
    c.join(&[&a]);
    browser.wait_text("#troubles", "No peer reports a problem");
    browser.wait_text("#peers button", "a|b|c");
    browser.wait_text("#details td", "c|wireguard");

    browser.resize(1200, "light");
    browser.screenshot(lab.directory(), "healthy");
    browser.run(CROWD);
    browser.wait_text("#summary", "200 peers, 19,900 links");
    browser.screenshot(lab.directory(), "crowd");
    assert!(
        browser
            .count("*")
            .as_u64()
            .is_some_and(|elements| elements < 1500)
    );
    browser.press("/10.33.150.7");
    browser.wait_text("#details", "app150-7.weave.local");
    assert_eq!(browser.count("#peers button"), 1);
    browser.assert_tidy();
}
