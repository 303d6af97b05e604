//! Shows how the tests of a Rust program steer the etcd that they use.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use etcd_client::{Client, Error, PutOptions};
use serde_json::{Value, json};

/// A server for one test.
struct Etcd {
    process: Child,
    ready: Value,
}

impl Etcd {
    fn start() -> Etcd {
        let mut process = Command::new("rusd")
            .args(["--data-dir=:memory:", "--log-level=error", "--ready-file=-", "--control=127.0.0.1:0"])
            .args(["--listen-client-urls=http://127.0.0.1:0", "--listen-peer-urls=http://127.0.0.1:0"])
            .stdout(Stdio::piped())
            .spawn()
            .expect("rusd must be installed");
        let mut line = String::new();
        BufReader::new(process.stdout.take().unwrap()).read_line(&mut line).unwrap();
        let ready = serde_json::from_str(&line).expect("rusd did not start");
        Etcd { process, ready }
    }

    async fn client(&self) -> Client {
        Client::connect([self.ready["client_urls"][0].as_str().unwrap()], None).await.unwrap()
    }

    /// Sends one of the commands in docs/testing/other-languages.md, for example "fail".
    fn control(&self, command: &str, arguments: Value) {
        let token = self.ready["control_token"].as_str().unwrap();
        ureq::post(format!("{}/{command}", self.ready["control_url"].as_str().unwrap()))
            .header("Authorization", format!("Bearer {token}"))
            .send_json(arguments)
            .unwrap();
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }
}

#[tokio::test]
async fn a_write_can_be_applied_although_it_fails() {
    let etcd = Etcd::start();
    let mut client = etcd.client().await;
    etcd.control("fail", json!({"method": "KV/Put", "error": "request timed out", "applied": true}));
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
    etcd.control("advance", json!({"seconds": 3600}));
    assert_eq!(client.get("jobs/1", None).await.unwrap().count(), 0);
}
