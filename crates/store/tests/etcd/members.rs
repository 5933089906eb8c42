//! Members that change while the store is in use.

use super::*;

/// Operations wait while the members elect another leader.
#[tokio::test]
async fn a_change_of_the_leader_fails_nothing() {
    let members = Etcd::temporary_trio().await;
    let store = connect(&settings(members.iter().map(Etcd::url))).await;
    let mut watched = empty(&store).await;
    let mut watch = store.watch("", watched.revision);
    let mut written = Vec::new();
    for round in 0..6 {
        let mut client = plain_client(members[round % 3].url()).await;
        let status = client.status().await.unwrap();
        let all = client.member_list().await.unwrap();
        let ids = all.members().iter().map(etcd_client::Member::id);
        let next = ids.filter(|id| *id != status.leader()).nth(round % 2);
        // Only the leader can hand over the leadership.
        for member in &members {
            let mut client = plain_client(member.url()).await;
            let _ = client.move_leader(next.unwrap()).await;
        }
        for index in 0..5 {
            let key = format!("{round}/{index}");
            let put = store.put(&key, "1".into(), Some(Precondition::Absent));
            written.push(put.await.unwrap());
            assert!(store.get(&key).await.unwrap().is_some());
        }
    }
    let last = *written.last().unwrap();
    while watched.revision < last {
        watched.apply(super::next(&mut watch).await);
    }
    assert_eq!((watched.resets, watched.revisions), (0, written));
}
