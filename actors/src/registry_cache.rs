//! The registry cache owns this node's copy of the cluster's records and publishes [`Registry`].

use catalog::Registry;
use catalog::registry::follow::{Source, Update, Updater, follow};
use catalog::snapshot::Publisher;
use ractor::{Actor, ActorProcessingErr, ActorRef};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use crate::tasks::{AckGuard, Mailbox, MailboxDepth};

/// The registry cache's dependencies; each incarnation gets a copy.
#[derive(Debug, Clone)]
pub(crate) struct Args {
    pub(crate) source: Source,
    pub(crate) publisher: Publisher<Registry>,
    pub(crate) tracker: TaskTracker,
    pub(crate) depth: MailboxDepth,
}

/// A change of the records; the sender waits until it is published.
#[derive(Debug)]
pub(crate) struct Message(Update, AckGuard);

pub(crate) struct RegistryCache;

pub(crate) struct Incarnation {
    updater: Updater,
    depth: MailboxDepth,
    _stops_tasks: DropGuard,
}

impl Actor for RegistryCache {
    type Msg = Message;
    type State = Incarnation;
    type Arguments = Args;

    async fn pre_start(
        &self,
        myself: ActorRef<Message>,
        args: Args,
    ) -> Result<Incarnation, ActorProcessingErr> {
        let token = CancellationToken::new();
        let mailbox = Mailbox::new(myself, args.depth.clone());
        let updater = Updater::start(&args.source, args.publisher, &args.tracker);
        let source = args.source;
        let follow = async move {
            let mailbox = &mailbox;
            follow(source, |update| {
                mailbox.send(|pending| Message(update, pending))
            })
            .await;
        };
        args.tracker
            .spawn(token.clone().run_until_cancelled_owned(follow));
        Ok(Incarnation {
            updater,
            depth: args.depth,
            _stops_tasks: token.drop_guard(),
        })
    }

    async fn handle(
        &self,
        _myself: ActorRef<Message>,
        Message(update, _handled): Message,
        incarnation: &mut Incarnation,
    ) -> Result<(), ActorProcessingErr> {
        incarnation.depth.taken();
        incarnation.updater.apply(update);
        Ok(())
    }
}
