//! A store that loses the records of users.

use super::*;

/// The spaces of deleted users are emptied, and an import writes functions before their users.
#[tokio::test]
async fn user_that_the_store_lost_does_not_count_as_deleted() {
    let store = store();
    let node = node(&store, settings()).await;
    let user = sign_up(&node.accounts, EMAIL).await;
    let tokens = login(&node.accounts, EMAIL).await;
    let key = format!("users/{}", user.id);
    store.delete(&key, None).await.unwrap();
    refused(&node.accounts, &tokens.token).await;
    assert_eq!(node.accounts.recently_deleted_users(), []);
}
