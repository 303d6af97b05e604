//! Shows how the tests of a Rust program control the etcd that they use.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;

use etcd_client::{Client, Error, PutOptions};
use serde_json::{Value, json};

/// One process starts the servers of all tests. It exits when its input is closed, which happens when the tests end.
static RUSD: LazyLock<Rusd> = LazyLock::new(|| {
    let mut process = Command::new("rusd")
        .args(["cluster", "--on-demand", "--log-level=error"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("rusd must be installed");
    let mut line = String::new();
    BufReader::new(process.stdout.take().unwrap()).read_line(&mut line).unwrap();
    Rusd { _process: process, ready: serde_json::from_str(&line).expect("rusd did not start") }
});

struct Rusd {
    _process: Child, // keeps the input open
    ready: Value,
}

/// Sends a request of docs/testing/other-languages.md to the owner of a ready file. Without arguments, it is a GET.
fn request_text(ready: &Value, path: &str, arguments: Option<Value>) -> String {
    let url = format!("{}{path}", ready["control_url"].as_str().unwrap());
    let token = format!("Bearer {}", ready["control_token"].as_str().unwrap());
    let agent: ureq::Agent = ureq::Agent::config_builder().http_status_as_error(false).build().into();
    let mut response = match arguments {
        Some(arguments) => agent.post(url).header("Authorization", token).send_json(arguments),
        None => agent.get(url).header("Authorization", token).call(),
    }
    .unwrap();
    let body = response.body_mut().read_to_string().unwrap();
    assert!(response.status().is_success(), "{path}: {body}");
    body
}

fn request(ready: &Value, path: &str, arguments: Option<Value>) -> Value {
    serde_json::from_str(&request_text(ready, path, arguments)).unwrap()
}

/// A new server for one test. The test fails if a planned error is never triggered, and a failed test prints
/// the timeline.
struct Etcd {
    ready: Value,
}

impl Etcd {
    fn start() -> Etcd {
        Etcd { ready: request(&RUSD.ready, "/start", Some(json!({})))["result"].take() }
    }

    async fn client(&self) -> Client {
        Client::connect([self.ready["client_urls"][0].as_str().unwrap()], None).await.unwrap()
    }

    fn control(&self, path: &str, arguments: Value) {
        request(&self.ready, path, Some(arguments));
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        let unmet = request(&self.ready, "/unmet", None);
        if std::thread::panicking() || unmet != json!([]) {
            eprintln!("etcd timeline:\n{}", request_text(&self.ready, "/timeline.txt", None));
        }
        request(&RUSD.ready, "/stop", Some(json!({"server": self.ready["id"]})));
        if !std::thread::panicking() {
            assert_eq!(unmet, json!([]), "planned errors have hit no call");
        }
    }
}

#[tokio::test]
async fn a_write_can_be_applied_although_it_fails() {
    let etcd = Etcd::start();
    let mut client = etcd.client().await;
    etcd.control("/fail", json!({"method": "KV/Put", "error": "request timed out", "applied": true}));
    match client.put("greeting", "hello", None).await {
        Err(Error::GRpcStatus(status)) => assert_eq!(status.message(), "etcdserver: request timed out"),
        other => panic!("unexpected result: {other:?}"),
    }
    assert_eq!(client.get("greeting", None).await.unwrap().count(), 1);
}

#[tokio::test]
async fn a_lease_expires_after_an_hour() {
    let etcd = Etcd::start();
    let mut client = etcd.client().await;
    let lease = client.lease_grant(3600, None).await.unwrap().id();
    client.put("jobs/1", "worker 1", Some(PutOptions::new().with_lease(lease))).await.unwrap();
    etcd.control("/advance", json!({"seconds": 3600}));
    assert_eq!(client.get("jobs/1", None).await.unwrap().count(), 0);
}
