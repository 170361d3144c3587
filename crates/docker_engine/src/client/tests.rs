//! Tests of the Docker Engine client against scripted mock servers.

use platform::task::Tasks;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::*;

#[test]
fn addresses_are_unix_paths_or_tcp() {
    for address in [
        "unix:///var/run/docker.sock",
        "/run/docker.sock",
        "tcp://10.0.0.1:2375",
    ] {
        assert!(Docker::new(address).is_ok(), "{address}");
    }
    for address in ["", "tcp://", "ssh://host", "npipe:////./pipe/docker"] {
        assert!(Docker::new(address).is_err(), "{address}");
    }
}

#[tokio::test]
async fn containers_are_found_by_the_newest_common_version() {
    let docker = engine(
        "1.41",
        "/v1.41/containers/web/json",
        r#"{"Id":"abc","Name":"/web","State":{"Running":true,"Pid":42,"New":1}}"#,
    )
    .await;
    let container = docker.inspect("web").await.expect("found");
    assert_eq!(
        (&*container.id, &*container.name, container.pid),
        ("abc", "web", Some(42))
    );
}

#[tokio::test]
async fn the_api_version_is_cached_until_the_engine_rejects_it() {
    let answers = [
        ("/version", "200 OK", r#"{"ApiVersion":"1.43"}"#),
        ("/v1.43/containers/json", "200 OK", "[]"),
        ("/v1.43/containers/json", "200 OK", "[]"),
        (
            "/v1.43/containers/json",
            "400 Bad Request",
            r#"{"message":"client is too new"}"#,
        ),
        ("/version", "200 OK", r#"{"ApiVersion":"1.41"}"#),
        ("/v1.41/containers/json", "200 OK", "[]"),
    ];
    let docker = engine_saying(
        answers.map(|(path, status, body)| (path.to_owned(), status, body.to_owned())),
    )
    .await;
    for _ in 0..3 {
        assert_eq!(docker.running().await.expect("a list"), BTreeSet::new());
    }
}

#[tokio::test]
async fn a_connection_is_kept_until_the_engine_closes_it() {
    let directory = lab::scratch::Scratch::new("kept-connection");
    let path = directory.path().join("docker.sock");
    let listener = tokio::net::UnixListener::bind(&path).expect("a free path");
    let docker = Docker::new(path.to_str().expect("it is text")).expect("an address");

    // The version and the first call after it have connections of their own.
    let serve = async {
        for requests in [1, 1, 3, 1, 1] {
            let (mut stream, _) = listener.accept().await.expect("a client");
            for _ in 0..requests {
                assert_ne!(stream.read(&mut [0; 1024]).await.expect("a request"), 0);
                let response = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}";
                stream.write_all(response).await.expect("it is sent");
            }
        }
    };
    let ask = async {
        for _ in 0..5 {
            docker.describe("web").await.expect("a response");
        }
    };
    tokio::join!(serve, ask);
}

#[tokio::test]
async fn an_engine_that_is_away_is_named() {
    let docker = Docker::new("unix:///nonexistent/docker.sock").expect("an address");
    let error = docker.inspect("web").await.expect_err("away").to_string();
    assert_eq!(
        error,
        "docker is not reachable at unix:///nonexistent/docker.sock: no such file or directory"
    );
}

#[tokio::test]
async fn names_cannot_smuggle_paths() {
    let docker = Docker::new("unix:///nonexistent/docker.sock").expect("an address");
    for name in ["../../images", "a/b", "a?b", "a b", ""] {
        let error = docker.inspect(name).await.expect_err(name);
        assert!(matches!(error, DockerError::NoSuchContainer(_)), "{name}");
    }
}

#[tokio::test]
async fn user_namespace_remapping_is_detected_and_cached() {
    for (options, expected) in [
        (r#"["name=seccomp,profile=default","name=userns"]"#, true),
        (r#"["name=rootless"]"#, true),
        (r#"["name=apparmor"]"#, false),
        ("null", false),
    ] {
        let info = format!("{{\"Containers\":1,\"SecurityOptions\":{options}}}");
        let docker = engine("1.41", "/v1.41/info", &info).await;
        for _ in 0..2 {
            assert_eq!(docker.maps_users().await, expected, "{options}");
        }
    }
}

#[tokio::test]
async fn container_events_are_parsed_and_other_lines_skipped() {
    let lines = concat!(
        r#"{"Type":"container","Action":"start","Actor":{"ID":"abc","Attributes":{}},"id":"abc"}"#,
        "\n",
        r#"{"Type":"volume","Action":"destroy","Actor":{"ID":"n"}}"#,
        "\nnonsense\n",
        r#"{"Type":"container","Action":"die","Actor":{"ID":"abc"}}"#,
        "\n",
    );
    let docker = engine("1.51", "/v1.51/events?filters=", lines).await;
    let mut events = docker.events().await.expect("a stream");
    let mut next = async || events.next().await.expect("no error");
    assert_eq!(next().await, Some(Event::Started("abc".to_owned())));
    assert_eq!(next().await, Some(Event::Died("abc".to_owned())));
    assert_eq!(next().await, None);
}

#[tokio::test]
async fn running_containers_are_listed_by_id() {
    let list = r#"[{"Id":"abc","Names":["/web"]},{"Id":"def"}]"#;
    let docker = engine("1.44", "/v1.44/containers/json", list).await;
    let running = docker.running().await.expect("a list");
    assert_eq!(
        running,
        BTreeSet::from(["abc".to_owned(), "def".to_owned()])
    );
}

/// Returns a client of a mock Engine that expects a version request and then one request for `path`.
async fn engine(version: &str, path: &str, answer: &str) -> Docker {
    let version = format!("{{\"ApiVersion\":\"{version}\"}}");
    engine_saying([
        ("/version ".to_owned(), "200 OK", version),
        (path.to_owned(), "200 OK", answer.to_owned()),
    ])
    .await
}

/// Returns a client of a mock Engine that expects exactly these paths in this order, and sends these responses.
async fn engine_saying<const N: usize>(answers: [(String, &'static str, String); N]) -> Docker {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
    let address = format!("tcp://{}", listener.local_addr().expect("bound"));
    let engine = async move {
        for (path, status, answer) in answers {
            let (mut stream, _) = listener.accept().await.expect("accept");
            let mut request = vec![0; 4096];
            let length = stream.read(&mut request).await.expect("read");
            let request = String::from_utf8_lossy(&request[..length]).into_owned();
            let (status, body) = if request.starts_with(&format!("GET {path}")) {
                (status, answer)
            } else {
                ("404 Not Found", request)
            };
            let head = format!(
                "HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n",
                body.len()
            );
            stream
                .write_all((head + &body).as_bytes())
                .await
                .expect("write");
        }
    };
    Tasks::default().detach("test engine", engine);
    Docker::new(&address).expect("an address")
}
