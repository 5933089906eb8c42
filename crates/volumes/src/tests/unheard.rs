//! A node that does not respond is not mistaken for one that has nothing.

use std::assert_matches;

use super::fixture::Cluster;
use crate::Error;
use crate::records::BackupState;
use crate::switch::Purpose;

#[tokio::test(start_paused = true)]
async fn recovery_key_is_not_reported_as_lost() {
    let cluster = Cluster::start().await;
    cluster.nodes[0].password_or_new().await.unwrap();
    cluster.pause("n1");
    let error = cluster.nodes[1].password().await.unwrap_err();
    assert!(
        error.to_string().contains("may have the recovery key"),
        "{error}"
    );
}

#[tokio::test(start_paused = true)]
async fn target_of_a_move_is_reported_as_unreachable() {
    let cluster = Cluster::start().await;
    let volumes = [cluster.volume("data").await];
    cluster.pause("n2");
    let choose = |name| cluster.nodes[0].choose_node(name, &volumes, Purpose::Move);
    assert_matches!(choose(Some("n2")).await, Err(Error::Unreachable(_)));
    let error = choose(None).await.unwrap_err().to_string();
    assert!(error.contains("peer n2 did not answer"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn node_that_rejects_a_request_does_not_count_as_off() {
    let cluster = Cluster::start().await;
    let volume = cluster.volume("data").await;
    cluster.stop_handling("n1");
    assert_matches!(
        cluster.nodes[1].report_of(&volume).await,
        Err(Error::Storage(_))
    );
    cluster.pause("n1");
    assert_matches!(cluster.nodes[1].report_of(&volume).await, Ok(None));
}

#[tokio::test(start_paused = true)]
async fn unshared_destination_stays_a_problem_without_a_witness() {
    let cluster = Cluster::start().await;
    let key = BackupState::key(&cluster.volume("data").await);
    let state = BackupState {
        is_unshared: true,
        ..BackupState::default()
    };
    let record = protocol::stored::encode(&state).into();
    store::Store::put(&*cluster.store, &key, record, None)
        .await
        .unwrap();
    cluster.pause("n2");
    cluster.back_up("data").await.unwrap();
    let states = BackupState::read_all(&*cluster.store).await.unwrap();
    assert!(states[&key].last.is_some() && states[&key].is_unshared);
}
