//! Checks that this machine's own member of etcd is part of a quorum. The node's reads do not show that, since any member answers them.

use std::sync::Arc;

use tokio::time::{Instant, sleep, timeout};

use super::{Agent, READ_VALIDITY, TICK};
use crate::etcd::members;

pub(super) async fn run(agent: Arc<Agent>) {
    loop {
        if let Some(own) = agent.own_member()
            && let Ok(Ok(())) = timeout(READ_VALIDITY / 2, members::read_through_quorum(&own)).await
        {
            agent.progress.lock().member_answered_at = Some(Instant::now());
        }
        sleep(TICK).await;
    }
}
