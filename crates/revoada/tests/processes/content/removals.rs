//! Removals of nodes that have the last copies of a file, by the native API itself.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use super::files::{assert_gets, run, start, stored_on, write};
use super::unhurried;
use crate::support::TestCluster;

/// A cluster in which two nodes have a file.
struct StoredFile {
    cluster: TestCluster,
    address: String,
    holders: Vec<usize>,
    others: Vec<usize>,
}

impl StoredFile {
    /// Starts six nodes, whose leader looks for missing copies at this interval.
    async fn with_repair_every(interval: Duration) -> Self {
        let cluster = start(TestCluster::prepare_as("cluster-3m-nw", 6, |draft| {
            unhurried(draft);
            draft.strategy.content.sync_cadence = interval;
        }))
        .await;
        let address = write(&cluster, "notes", 100);
        run(&cluster, 0, 0, "content add notes");
        let holders = stored_on(&cluster, &address);
        let others = (0..6).filter(|node| !holders.contains(node)).collect();
        Self {
            cluster,
            address,
            holders,
            others,
        }
    }

    fn name(&self, node: usize) -> &str {
        &self.cluster.nodes[node].config.name
    }

    /// Requests the removal of all holders at the same time, and returns the answers.
    fn remove_holders(&self, query: &str) -> Vec<String> {
        let sockets = self.cluster.sockets();
        let requests = self.holders.iter().zip(&self.others).map(|(holder, asked)| {
            let (socket, path) = (
                sockets[*asked].clone(),
                format!("/v1/nodes/{}/remove{query}", self.name(*holder)),
            );
            std::thread::spawn(move || post(socket.as_ref(), &path))
        });
        let requests: Vec<_> = requests.collect();
        requests.into_iter().map(|request| request.join().unwrap()).collect()
    }
}

fn post(socket: &Path, path: &str) -> String {
    let (mut stream, mut answer) = (UnixStream::connect(socket).unwrap(), String::new());
    write!(
        stream,
        "POST {path} HTTP/1.1\r\nhost: a\r\ncontent-length: 0\r\nconnection: close\r\n\r\n"
    )
    .unwrap();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

#[tokio::test]
async fn two_removals_do_not_count_on_each_other_and_the_one_that_waits_blocks_no_other() {
    let file = StoredFile::with_repair_every(Duration::from_mins(10)).await;
    let answers = file.remove_holders("");
    let is_refused = |answer: &&String| answer.starts_with("HTTP/1.1 409") && answer.contains("last copies");
    assert_eq!(answers.iter().filter(is_refused).count(), 1, "{answers:?}");
    let last = file.holders[answers.iter().position(|answer| is_refused(&answer)).unwrap()];

    let socket = &file.cluster.sockets()[file.others[0]];
    let attempt = |node| post(socket.as_ref(), &format!("/v1/nodes/{}/try-remove", file.name(node)));
    assert!(attempt(last).contains(r#"{"blocked":[{"subsystem":"content""#));
    assert!(attempt(file.others[1]).contains(r#"{"granted":"#));
    let forced = format!("remove {} --force", file.name(last));
    assert!(run(&file.cluster, file.others[0], 0, &forced).contains("removed"));
}

#[tokio::test]
async fn a_dead_node_is_removed_although_it_has_the_last_copy() {
    let mut file = StoredFile::with_repair_every(Duration::from_mins(10)).await;
    let (first, last, asked) = (file.holders[0], file.holders[1], file.others[0]);
    run(&file.cluster, asked, 0, &format!("remove {}", file.name(first)));
    file.cluster.nodes[last].kill();
    assert!(run(&file.cluster, asked, 0, &format!("remove {}", file.name(last))).contains("removed"));
}

#[tokio::test]
async fn a_file_outlasts_the_removal_of_all_its_holders_at_the_same_time() {
    let file = StoredFile::with_repair_every(Duration::from_millis(200)).await;
    for answer in file.remove_holders("?wait=true") {
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    }
    assert_gets(&file.cluster, file.others[0], "notes", &file.address);
}
