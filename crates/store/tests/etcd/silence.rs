//! Optional reads while etcd hangs.

use super::*;

const READ_TIMEOUT: Duration = Duration::from_millis(500);

#[tokio::test]
async fn optional_read_fails_fast_while_etcd_hangs() {
    let etcd = Etcd::temporary().await;
    let store = connect(&settings([etcd.url()])).await;
    store.put("a/1", "1".into(), None).await.unwrap();
    let get = async || store.get_within("a/1", READ_TIMEOUT).await;
    let list = async || store.list_within("a/", READ_TIMEOUT).await;
    let both_answer = async || {
        let found = get().await;
        let listed = list().await;
        found.is_ok_and(|found| found.is_some())
            && listed.is_ok_and(|listed| listed.entries.len() == 1)
    };
    until("etcd answers", &both_answer).await;

    etcd.stop();
    let begun = Instant::now();
    let error = get().await.unwrap_err();
    assert_eq!(
        (error.code(), error.effect()),
        (ErrorCode::StoreUnavailable, Effect::Refused)
    );
    let usual_timeout = settings([]).operation_timeout;
    assert!(begun.elapsed() < usual_timeout, "{:?}", begun.elapsed());
    // The store knows by now that etcd hangs, so further reads fail at once. Otherwise, they would take 40 timeouts.
    let begun = Instant::now();
    for _ in 0..20 {
        assert!(get().await.is_err() && list().await.is_err());
    }
    assert!(begun.elapsed() < 10 * READ_TIMEOUT, "{:?}", begun.elapsed());
    etcd.cont();
    until("etcd answers again", &both_answer).await;
}

#[tokio::test]
async fn another_member_answers_for_one_that_hangs() {
    let members = Etcd::temporary_trio().await;
    let store = connect(&settings(members.iter().map(Etcd::url))).await;
    store.put("a", "1".into(), None).await.unwrap();
    // If this member is the leader, the others elect a new one.
    members[0].stop();
    let others = connect(&settings(members[1..].iter().map(Etcd::url))).await;
    others.put("b", "1".into(), None).await.unwrap();
    let timeout = Duration::from_secs(3);
    for _ in 0..3 {
        let begun = Instant::now();
        let found = store.get_within("b", timeout).await.unwrap();
        assert!(found.is_some(), "the other members answer");
        assert!(begun.elapsed() < timeout, "{:?}", begun.elapsed());
    }
    members[0].cont();
}
