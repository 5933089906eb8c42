//! Disks that fail for a while.

use std::assert_matches;

use super::*;

fn unavailable(result: &Result<(), Error>) -> bool {
    matches!(result, Err(Error::Unavailable(_)))
}

/// While the disk fails, new deliveries are refused for good, and accepted ones are delivered. Afterwards the queue accepts again.
async fn check_outage(fault: Fault) {
    let disk = SimDisk::default();
    let queue = open(&disk);
    let sent = conformance::deliveries("f", 10);
    queue.enqueue(sent.clone()).await.unwrap();
    disk.set_fault(Some(fault));
    let refused = queue.enqueue(conformance::deliveries("refused", 3)).await;
    assert!(unavailable(&refused), "{refused:?}");
    assert_eq!(queue.stats().waiting, 10, "its room is free again");
    let leased = queue.lease(MANY).await.unwrap();
    assert_eq!(leased.len(), 10);
    for leased in &leased[..4] {
        queue
            .settle(&leased.lease, Outcome::Delivered)
            .await
            .unwrap();
    }
    queue.settle(&leased[4].lease, dlq_outcome()).await.unwrap();
    let dead = queue.list_dlq(0, 10).await.unwrap();
    assert_eq!(dead.len(), 1, "it can be looked at before it is on disk");
    assert!(queue.cancel(sent[5].id).await.is_err(), "it may come back");
    let refused = queue.enqueue(conformance::deliveries("refused", 1)).await;
    assert!(unavailable(&refused), "{refused:?}");
    // A process that is killed now may repeat deliveries, but makes none that it refused.
    let killed = disk.after_kill();
    let found = waiting(&open(&killed)).await;
    assert!(found.is_subset(&ids(&sent)), "{found:?}");
    disk.set_fault(None);
    let later = conformance::deliveries("later", 1);
    enqueue_at_last(&queue, &later).await;
    assert_eq!(waiting(&queue).await, ids(&later));
    drop(queue);
    // Changes during the outage were written afterwards.
    for disk in [disk.after_kill(), disk.after_crash(1)] {
        let queue = open(&disk);
        assert_eq!(queue.stats().dead, 1);
        let mut left = ids(&sent[6..]);
        left.extend(ids(&later));
        assert_eq!(waiting(&queue).await, left);
    }
}

#[tokio::test]
async fn a_full_disk_refuses_and_recovers() {
    check_outage(Fault::Full).await;
}

#[tokio::test]
async fn a_disk_that_does_not_sync_refuses_and_recovers() {
    check_outage(Fault::NoSync).await;
}

/// The error names the cause, and the queue recovers without another event.
#[tokio::test]
async fn a_full_disk_is_named_and_left_behind_without_another_event() {
    let disk = SimDisk::default();
    let queue = open(&disk);
    disk.set_fault(Some(Fault::Full));
    let refused = queue.enqueue(conformance::deliveries("f", 1)).await;
    let refused = refused.unwrap_err().to_string();
    assert!(
        refused.contains("disk of the data directory is full"),
        "{refused}"
    );
    assert!(!disk.names().contains(&"reserve".to_owned()));
    disk.set_fault(None);
    let recovered = async {
        while !disk.names().contains(&"reserve".to_owned()) {
            tokio::task::yield_now().await;
        }
    };
    let recovered = tokio::time::timeout(Duration::from_secs(20), recovered).await;
    assert!(recovered.is_ok(), "{:?}", disk.names());
}

/// A writer that the test runs step by step.
fn writer(disk: &SimDisk) -> Writer {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let (journal, _) = Journal::open(Arc::clone(&disk), 4_096, |_, _| Ok(())).unwrap();
    let index = Index::new(&Options::for_tests(), 0);
    let shared = Shared::new(index, &journal, Clock::start(), Meters::none());
    Writer::new(Arc::new(shared), journal, Reserve::new(disk))
}

#[test]
fn failure_ends_only_when_a_write_works() {
    let disk = SimDisk::default();
    let mut writer = writer(&disk);
    let mut write = |disk_fault, has_job, expected| {
        disk.set_fault(disk_fault);
        let permit = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
        let mut job = Job::put(Vec::new(), Vec::new(), permit);
        let _on_disk = job.on_disk();
        let jobs = if has_job { vec![job] } else { Vec::new() };
        writer.process(jobs, false);
        assert_eq!(writer.fails, expected, "{disk_fault:?}, {has_job}");
    };
    write(None, true, false);
    write(Some(Fault::NoSync), true, true);
    // The writer wakes once a second with nothing to write.
    write(Some(Fault::NoSync), false, true);
    write(Some(Fault::NoSync), true, true);
    write(None, false, true);
    write(None, true, false);
}

/// When the queue itself filled the disk, delivering its events frees the space.
#[tokio::test]
async fn queue_recovers_after_filling_its_disk() {
    let disk = SimDisk::default();
    disk.set_capacity((1 << 20) + 30_000);
    let mut queue = open(&disk);
    let mut taken = BTreeSet::new();
    for round in 0..3 {
        let refused = loop {
            let mut sent = conformance::deliveries("f", 3);
            for delivery in &mut sent {
                delivery.event = Bytes::from(vec![b'x'; 500]);
            }
            match queue.enqueue(sent.clone()).await {
                Ok(()) => taken.extend(ids(&sent)),
                error => break error,
            }
        };
        assert!(unavailable(&refused), "{refused:?}");
        assert!(taken.len() > 20, "{}", taken.len());
        if round == 1 {
            drop(queue);
            queue = open(&disk);
        }
        for leased in queue.lease(MANY).await.unwrap() {
            assert!(
                taken.remove(&leased.lease.id),
                "it was refused, or has ended"
            );
            queue
                .settle(&leased.lease, Outcome::Delivered)
                .await
                .unwrap();
        }
        assert!(taken.is_empty(), "{taken:?}");
        let first = conformance::deliveries("f", 1);
        enqueue_at_last(&queue, &first).await;
        taken.extend(ids(&first));
    }
}

/// A node starts on a full disk: it delivers what is there, and accepts nothing new.
#[tokio::test]
async fn node_starts_on_a_full_disk() {
    let disk = SimDisk::default();
    let sent = conformance::deliveries("f", 3);
    open(&disk).enqueue(sent.clone()).await.unwrap();
    disk.forget_reserve();
    disk.set_capacity(2_000);
    let queue = open(&disk);
    let refused = queue.enqueue(conformance::deliveries("f", 1)).await;
    assert!(unavailable(&refused), "{refused:?}");
    for leased in queue.lease(MANY).await.unwrap() {
        queue
            .settle(&leased.lease, Outcome::Delivered)
            .await
            .unwrap();
    }
    drop(queue);
    assert_eq!(open(&disk).stats(), Stats::default());
    disk.set_capacity(10_000_000);
    enqueue_at_last(&open(&disk), &sent).await;
}

/// A batch that is always too large has another error than one that does not fit now.
#[tokio::test]
async fn oversized_batch_is_refused() {
    let queue = open(&SimDisk::default());
    let mut sent = conformance::deliveries("f", 1);
    sent[0].event = Bytes::from(vec![0; BATCH_BYTES_MAX]);
    let refused = queue.enqueue(sent).await.unwrap_err();
    assert_matches!(refused, Error::TooLarge { max, .. } if max == BATCH_BYTES_MAX);
    assert_eq!(refused.code(), ErrorCode::PayloadTooLarge);
    assert_eq!(queue.stats(), Stats::default());
}

/// One failed operation refuses one batch at most, and loses no delivery.
#[tokio::test]
async fn any_operation_may_fail() {
    let mut failures = 0;
    for at in 1.. {
        let disk = SimDisk::default();
        let queue = open(&disk);
        let fails_at = disk.operations() + at;
        disk.set_fault(Some(Fault::FailAt(fails_at)));
        let mut taken = BTreeSet::new();
        let mut delivered = BTreeSet::new();
        let mut refused = 0;
        for round in 0..12 {
            let sent = conformance::deliveries(&format!("f{round}"), 3);
            match queue.enqueue(sent.clone()).await {
                Ok(()) => taken.extend(ids(&sent)),
                Err(Error::Unavailable(_)) => refused += 1,
                Err(other) => panic!("{other}"),
            }
            let few = Permits { free: 2, total: 2 };
            for leased in queue.lease(few).await.unwrap() {
                assert!(taken.remove(&leased.lease.id), "it was refused");
                delivered.insert(leased.lease.id);
                queue
                    .settle(&leased.lease, Outcome::Delivered)
                    .await
                    .unwrap();
            }
        }
        let has_failed = disk.operations() >= fails_at;
        drop(queue);
        assert!(refused <= 1, "operation {at}: {refused}");
        for disk in [disk.after_kill(), disk.after_crash(at)] {
            let mut found = waiting(&open(&disk)).await;
            if !has_failed {
                // Closing the queue fails, so the last deliveries may be repeated.
                found.retain(|id| !delivered.contains(id));
            }
            assert_eq!(found, taken, "operation {at}");
        }
        failures += refused;
        if disk.operations() < fails_at {
            break;
        }
    }
    assert!(failures > 10, "{failures}");
}

/// A delivery that cannot be read is postponed, and does not delay others.
#[tokio::test]
async fn unreadable_delivery_does_not_block_others() {
    let disk = SimDisk::default();
    let queue = EmbeddedQueue::open_on(
        Arc::new(disk.clone()),
        Options {
            cache_bytes: 0,
            ..Options::for_tests()
        },
        Meters::none(),
    )
    .unwrap();
    let bad = conformance::deliveries("bad", 1);
    let good = conformance::deliveries("good", 1);
    queue.enqueue(bad.clone()).await.unwrap();
    let name = disk.segments().remove(0);
    let mut bytes = disk.content(&name);
    bytes[60] ^= 1;
    disk.replace(&name, bytes);
    queue.enqueue(good.clone()).await.unwrap();
    assert_eq!(waiting(&queue).await, ids(&good));
    assert_eq!((queue.stats().waiting, queue.stats().leased), (1, 1));
}
