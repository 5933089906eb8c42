//! An etcd that is out of space: it accepts deletions, but no records and no sessions.

use etcd_client::{AlarmAction, AlarmOptions, AlarmType, CompactionOptions};

use super::dead::{fill_dlq, listed};
use super::*;

const QUOTA_BYTES: usize = 8_000_000;

/// Writes records until etcd is out of space.
async fn fill(client: &mut etcd_client::Client) {
    for number in 0..100 {
        let filler = vec![b'v'; QUOTA_BYTES / 10];
        if let Err(error) = client.put(format!("filler/{number}"), filler, None).await {
            assert!(error.to_string().contains("space exceeded"), "{error}");
            return;
        }
    }
    panic!("etcd has no quota");
}

#[tokio::test]
async fn dead_letters_are_read_and_purged_while_etcd_is_out_of_space_and_then_all_goes_on() {
    let etcd = Etcd::temporary_with(&[&format!("--quota-backend-bytes={QUOTA_BYTES}")]).await;
    let cluster = Cluster::on(&etcd);
    let queue = cluster.node("n1").await;
    let mut ids = fill_dlq(&queue, 5).await;
    assert_eq!(listed(&queue).await, ids);
    let running = enqueue(&queue, 1).await;
    let running = lease_all(&queue, &running).await.remove(0);
    let mut client = plain_client(etcd.url()).await;
    fill(&mut client).await;

    let refused = queue.enqueue(conformance::deliveries("f", 1)).await;
    let refused = refused.unwrap_err().to_string();
    assert!(refused.contains("out of space"), "{refused}");
    // A dead letter that cannot be written does not block others.
    let reason = protocol::Failure::new(
        protocol::ErrorCode::FunctionFailed,
        protocol::Component::Function,
        protocol::Effect::Finished,
        "status 404",
    );
    let answer = bytes::Bytes::new();
    let outcome = queue::Outcome::DeadLetter { reason, answer };
    queue.settle(&running.lease, outcome).await.unwrap();
    // Etcd grants this node no session.
    let late = cluster.node_with(without_session(options("n2"))).await;
    for queue in [&queue, &late] {
        assert_eq!(listed(queue).await, ids);
        let purged = ids.pop_first().unwrap();
        assert_eq!(queue.purge(purged).await, Ok(true));
        assert_eq!(queue.purge(purged).await, Ok(false));
        assert!(queue.find_in_dlq(purged).await.unwrap().is_none());
    }

    // The way back, as in docs/operate/troubleshooting.md.
    let fillers = etcd_client::DeleteOptions::new().with_prefix();
    let deleted = client.delete("filler/", Some(fillers)).await.unwrap();
    let revision = deleted.header().unwrap().revision();
    let physical = CompactionOptions::new().with_physical();
    client.compact(revision, Some(physical)).await.unwrap();
    client.defragment().await.unwrap();
    let size = usize::try_from(client.status().await.unwrap().db_size()).unwrap();
    assert!(size < QUOTA_BYTES / 10, "etcd still takes {size} bytes");
    // Clears the alarm of the member that raised it, as etcdctl does.
    let mut member = AlarmOptions::new();
    member.with_member(deleted.header().unwrap().member_id());
    for queue in [&queue, &late] {
        until("events are accepted again", async || {
            // A write that etcd refused before the defragmentation can raise the alarm after it.
            let member = Some(member.clone());
            let disarm = client.alarm(AlarmAction::Deactivate, AlarmType::Nospace, member);
            disarm.await.unwrap();
            let result = queue.enqueue(conformance::deliveries("f", 1)).await;
            result.inspect_err(|error| eprintln!("{error}")).is_ok()
        })
        .await;
    }
    ids.insert(running.lease.id);
    until("what died meanwhile is there", async || {
        listed(&late).await == ids
    })
    .await;
}
