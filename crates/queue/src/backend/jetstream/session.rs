//! Tracks which nodes are alive by their heartbeats, and whether this node may start deliveries.
//!
//! Correctness does not depend on this: every update specifies the record's sequence, which fences off a node that was
//! wrongly declared dead. Sessions only prevent two nodes from starting the same delivery.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use protocol::{Generation, NodeId};
use tokio::time::Instant;

use crate::backend::FailureDetector;

/// How long the end or the death of a session is remembered.
const ENDED_KEPT: Duration = Duration::from_hours(1);

/// What is known of the session that holds a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SessionState {
    /// This node's current session.
    Own,
    /// Alive, or not yet known to be dead.
    Alive,
    /// Stopped sending heartbeats. Its deliveries may have run.
    Dead,
    /// Shut down gracefully, with no delivery running.
    Ended,
}

/// What this node knows of all sessions.
#[derive(Debug)]
pub(super) struct Sessions {
    /// The name of this node's session.
    own: String,
    node: NodeId,
    generation: Generation,
    failure_detector: Arc<dyn FailureDetector>,
    timeout: Duration,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// The last heartbeat of each other session, or when it was first seen.
    others: HashMap<String, Heartbeat>,
    /// Silence before this moment proves nothing, as this node was not listening.
    listening_since: Instant,
    /// Peers consider this session alive at least until this time.
    held_until: Instant,
    /// Since when peers have continuously considered this session alive.
    held_since: Instant,
    /// Whether a sweep has confirmed this node's deliveries since peers could last have declared it dead.
    is_sure: bool,
    is_ended: bool,
}

#[derive(Debug, Clone, Copy)]
struct Heartbeat {
    at: Instant,
    has_ended: bool,
    /// Whether its death or end was reported.
    is_reported: bool,
}

impl Heartbeat {
    fn is_alive(&self, timeout: Duration) -> bool {
        !self.has_ended && self.at.elapsed() <= timeout
    }
}

impl Sessions {
    pub(super) fn new(
        node: NodeId,
        generation: Generation,
        failure_detector: Arc<dyn FailureDetector>,
        timeout: Duration,
    ) -> Self {
        let now = Instant::now();
        Self {
            own: name(&node, generation),
            node,
            generation,
            failure_detector,
            timeout,
            state: Mutex::new(State {
                others: HashMap::new(),
                listening_since: now,
                held_until: now,
                held_since: now,
                is_sure: false,
                is_ended: false,
            }),
        }
    }

    /// The name of this session.
    pub(super) fn own(&self) -> &str {
        &self.own
    }

    /// The interval between heartbeats.
    pub(super) fn heartbeat_interval(&self) -> Duration {
        self.timeout / 5
    }

    /// Whether this node may start deliveries, because no peer can have taken them over.
    pub(super) fn is_held(&self) -> bool {
        let state = self.state.lock();
        state.is_sure && !state.is_ended && Instant::now() < state.held_until
    }

    /// Records that this node's heartbeat was acknowledged. Returns `false` if peers may have declared the node dead
    /// before `sent_at`.
    pub(super) fn confirm_heartbeat(&self, sent_at: Instant) -> bool {
        let mut state = self.state.lock();
        let was_held = sent_at < state.held_until;
        if !was_held {
            state.is_sure = false;
            // Heartbeats of others may have been missed meanwhile.
            state.listening_since = Instant::now();
            state.held_since = state.listening_since;
        }
        // Peers wait at least 10% of the timeout longer than this.
        state.held_until = sent_at + self.timeout * 2 / 5;
        was_held
    }

    /// Records a sweep that started at `since`. The sweep counts only if the session has been held continuously since
    /// then.
    pub(super) fn confirm_sweep(&self, since: Instant) {
        let mut state = self.state.lock();
        state.is_sure |= since >= state.held_since;
    }

    /// Ends this session; false when it had ended before.
    pub(super) fn end(&self) -> bool {
        !std::mem::replace(&mut self.state.lock().is_ended, true)
    }

    pub(super) fn is_ended(&self) -> bool {
        self.state.lock().is_ended
    }

    /// Notes a heartbeat of another session, or its end; true when it has just ended.
    pub(super) fn record_heartbeat(&self, session: &str, has_ended: bool) -> bool {
        if session == self.own {
            return false;
        }
        let heard = Heartbeat {
            at: Instant::now(),
            has_ended,
            is_reported: has_ended,
        };
        let before = self.state.lock().others.insert(session.to_owned(), heard);
        has_ended && !before.is_some_and(|before| before.has_ended)
    }

    /// Returns when this node began listening continuously, once it has listened long enough to declare silent sessions
    /// dead.
    pub(super) fn observing_since(&self) -> Option<Instant> {
        let state = self.state.lock();
        let since = state.listening_since;
        self.is_missed(since, &state).then_some(since)
    }

    /// What is known of the session that holds a record.
    pub(super) fn state_of(&self, session: &str) -> SessionState {
        if session == self.own {
            return SessionState::Own;
        }
        let mut state = self.state.lock();
        let heard = state.others.get(session);
        if heard.is_some_and(|heard| heard.has_ended) {
            return SessionState::Ended;
        }
        let owner = parse_name(session);
        // Only one process at a time can use the directory of a node.
        if owner.is_some_and(|(node, past)| node == self.node && past < self.generation) {
            return SessionState::Dead;
        }
        // Two nodes that have just started know each other neither from heartbeats nor from gossip. An unknown session
        // is therefore given the full timeout, starting now.
        let unheard = Heartbeat {
            at: Instant::now(),
            has_ended: false,
            is_reported: false,
        };
        let heard = *state.others.entry(session.to_owned()).or_insert(unheard);
        self.classify(session, heard.at, &state)
    }

    /// Whether another session that did not end is alive.
    fn classify(&self, session: &str, heard: Instant, state: &State) -> SessionState {
        // Heartbeats take precedence over gossip. By default, this tolerates a 4 s pause.
        let is_silent = heard.elapsed() > self.timeout * 7 / 10;
        let is_dead = |(node, generation)| self.failure_detector.is_dead(&node, generation);
        if is_silent && parse_name(session).is_some_and(is_dead) {
            return SessionState::Dead;
        }
        if self.is_missed(heard.max(state.listening_since), state) {
            SessionState::Dead
        } else {
            SessionState::Alive
        }
    }

    /// Whether a session that was last heard at this moment is overdue. A node whose own heartbeats do not arrive cannot tell.
    fn is_missed(&self, last: Instant, state: &State) -> bool {
        Instant::now() < state.held_until && last.elapsed() > self.timeout
    }

    /// Whether this is the live session with the lowest name, which runs the cluster-wide maintenance.
    pub(super) fn is_lowest_alive(&self) -> bool {
        let state = self.state.lock();
        let mut others = state.others.iter();
        others.all(|(session, heard)| *session > self.own || !heard.is_alive(self.timeout))
    }

    /// Returns this session's index among the live sessions, sorted by name, and their count.
    pub(super) fn rank(&self) -> (u64, u64) {
        let state = self.state.lock();
        let alive = state
            .others
            .iter()
            .filter(|(_, heard)| !heard.is_reported && heard.is_alive(self.timeout));
        alive.fold((0, 1), |(place, count), (session, _)| {
            (place + u64::from(*session < self.own), count + 1)
        })
    }

    /// The sessions that died since the last call.
    pub(super) fn newly_dead(&self) -> Vec<String> {
        let mut state = self.state.lock();
        state
            .others
            .retain(|_, heard| heard.at.elapsed() < ENDED_KEPT);
        let is_dead = |(session, heard): &(&String, &Heartbeat)| {
            !heard.is_reported && self.classify(session, heard.at, &state) == SessionState::Dead
        };
        let dead = state.others.iter().filter(is_dead);
        let dead: Vec<String> = dead.map(|(session, _)| session.clone()).collect();
        for session in &dead {
            if let Some(heard) = state.others.get_mut(session) {
                heard.is_reported = true;
            }
        }
        dead
    }
}

/// The name of a node's session.
pub(super) fn name(node: &NodeId, generation: Generation) -> String {
    // A dot would separate the tokens of a subject.
    format!("{}+{generation}", node.as_str().replace('.', "="))
}

/// The node and the generation of a session.
fn parse_name(session: &str) -> Option<(NodeId, Generation)> {
    let (node, generation) = session.rsplit_once('+')?;
    let node = node.replace('=', ".").parse().ok()?;
    Some((node, Generation(generation.parse().ok()?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(5);

    /// A failure detector that reports one node as dead.
    #[derive(Debug)]
    struct Dead(&'static str);

    impl FailureDetector for Dead {
        fn is_dead(&self, node: &NodeId, _: Generation) -> bool {
            node.as_str() == self.0
        }
    }

    fn sessions() -> Sessions {
        let node = "n.1".parse().unwrap();
        Sessions::new(node, Generation(7), Arc::new(Dead("n9")), TIMEOUT)
    }

    #[tokio::test(start_paused = true)]
    async fn session_is_held_for_less_time_than_others_wait() {
        let sessions = sessions();
        assert!(!sessions.is_held());
        assert!(
            !sessions.confirm_heartbeat(Instant::now()),
            "nothing was held before"
        );
        assert!(!sessions.is_held(), "no sweep has confirmed it");
        sessions.confirm_sweep(Instant::now());
        assert!(sessions.is_held());
        tokio::time::advance(Duration::from_secs(1)).await;
        assert!(sessions.confirm_heartbeat(Instant::now()));
        tokio::time::advance(Duration::from_millis(1_999)).await;
        assert!(sessions.is_held());
        tokio::time::advance(Duration::from_millis(1)).await;
        assert!(!sessions.is_held());
        assert!(
            !sessions.confirm_heartbeat(Instant::now()),
            "others may have it by now"
        );
        assert!(!sessions.is_held());
        sessions.confirm_sweep(Instant::now());
        assert!(sessions.is_held() && sessions.end() && !sessions.end());
        assert!(!sessions.is_held());
    }

    #[tokio::test(start_paused = true)]
    async fn silent_session_is_dead_only_after_the_timeout() {
        let sessions = sessions();
        let check =
            |session, expected| assert_eq!(sessions.state_of(session), expected, "{session}");
        let pass = async |seconds| {
            for _ in 0..seconds {
                sessions.confirm_heartbeat(Instant::now());
                tokio::time::advance(Duration::from_secs(1)).await;
            }
        };
        check(sessions.own(), SessionState::Own);
        check("n=1+6", SessionState::Dead);
        check("n2+1", SessionState::Alive);
        // The session's first heartbeat may still arrive.
        check("n9+1", SessionState::Alive);
        sessions.record_heartbeat("n9+1", false);
        check("n9+1", SessionState::Alive);
        pass(2).await;
        // The node has just started, and gossip reports it as dead until a few heartbeats have arrived.
        check("n9+2", SessionState::Alive);
        pass(1).await;
        // The node may only be paused.
        check("n9+1", SessionState::Alive);
        pass(1).await;
        assert_eq!(sessions.observing_since(), None);
        assert!(!sessions.record_heartbeat("n3+1", false));
        check("n9+1", SessionState::Dead);
        assert!(sessions.record_heartbeat("n4+1", true));
        assert!(!sessions.record_heartbeat("n4+1", true), "it ended before");
        pass(2).await;
        assert!(sessions.observing_since().is_some());
        check("n2+1", SessionState::Dead);
        check("n3+1", SessionState::Alive);
        check("n4+1", SessionState::Ended);
        assert!(
            !sessions.is_lowest_alive(),
            "n3 lives, and its name comes first"
        );
        let mut dead = sessions.newly_dead();
        dead.sort();
        assert_eq!(sessions.rank(), (1, 2));
        assert_eq!(dead, ["n2+1", "n9+1", "n9+2"]);
        pass(4).await;
        assert_eq!(sessions.newly_dead(), ["n3+1"]);
        assert!(sessions.is_lowest_alive());
        assert!(sessions.newly_dead().is_empty());
        // A node whose own heartbeats did not arrive knows nothing of others, and listens anew.
        tokio::time::advance(TIMEOUT).await;
        check("n3+1", SessionState::Alive);
        sessions.confirm_heartbeat(Instant::now());
        check("n3+1", SessionState::Alive);
        check("n=1+6", SessionState::Dead);
    }
}
