//! The format in which deliveries are stored: msgpack maps with short keys, so that later versions can add fields.

use std::borrow::Cow;
use std::collections::HashMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use protocol::{AliasName, ExecutionId, Failure, FunctionId, Space, SubscriptionId};
use serde::{Deserialize, Serialize};

use super::{Delivery, DeliveryId, GroupTicket, Origin, Priority};

/// The size of a row in bytes, approximately.
const ROW_BYTES: usize = 192;

/// The bit of a stored ordinal that encodes [`Priority::FurtherInGroup`].
const FURTHER_IN_GROUP: u32 = 1 << 31;

/// A stored record. If it refers to an unknown delivery, that delivery has finished and its segment was released.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Record<'a> {
    /// Deliveries that were accepted together; or deliveries that were moved here from another segment, with their state at that time.
    #[serde(rename = "p", borrow)]
    Put(Put<'a>),
    /// The number of attempts that each delivery has used.
    #[serde(rename = "l")]
    Leased(Vec<(Id, u32)>),
    /// The delivery is retried no earlier than this time.
    #[serde(rename = "a")]
    Again(Id, u64),
    /// The delivery was delivered, cancelled or purged.
    #[serde(rename = "e")]
    Ended(Id),
    /// The delivery became a dead letter.
    #[serde(rename = "d")]
    Died(Id, Death),
    /// The delivery was redriven at this time.
    #[serde(rename = "r")]
    Redriven(Id, u64),
    /// Segments up to this one are no longer needed.
    #[serde(rename = "s")]
    Released(u32),
    /// No content. The head of this record marks what is synced.
    #[serde(rename = "m")]
    Mark,
}

/// Deliveries with their events, each event once.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Put<'a> {
    #[serde(rename = "e", borrow)]
    pub(super) events: Vec<StoredEvent<'a>>,
    #[serde(rename = "d")]
    pub(super) deliveries: Vec<Row>,
}

/// An encoded event, followed by its [`GroupTicket`] if it has one.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct StoredEvent<'a>(#[serde(borrow, with = "serde_bytes")] Cow<'a, [u8]>);

/// A delivery and its state.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Row {
    #[serde(rename = "i")]
    pub(super) id: Id,
    /// An index into [`Put::events`].
    #[serde(rename = "e")]
    pub(super) event: u32,
    #[serde(rename = "s")]
    pub(super) space: Space,
    #[serde(rename = "f")]
    pub(super) function_id: FunctionId,
    #[serde(rename = "q", default, skip_serializing_if = "Option::is_none")]
    pub(super) alias: Option<AliasName>,
    #[serde(rename = "b", default, skip_serializing_if = "Option::is_none")]
    pub(super) subscription_id: Option<SubscriptionId>,
    /// Exactly one of `subscription_id`, `execution_id`, `end_of` and `workflow_id` is set.
    #[serde(rename = "x", default, skip_serializing_if = "Option::is_none")]
    pub(super) execution_id: Option<ExecutionId>,
    #[serde(rename = "y", default, skip_serializing_if = "Option::is_none")]
    pub(super) end_of: Option<Id>,
    #[serde(rename = "k", default, skip_serializing_if = "Option::is_none")]
    pub(super) workflow_id: Option<ExecutionId>,
    /// Also encodes the priority: see [`Row::ordinal_and_priority`].
    #[serde(rename = "o")]
    pub(super) ordinal: u32,
    #[serde(rename = "t")]
    pub(super) accepted_at: u64,
    #[serde(rename = "n", default, skip_serializing_if = "Option::is_none")]
    pub(super) not_before: Option<u64>,
    /// When the delivery was accepted or redriven.
    #[serde(rename = "w")]
    pub(super) since: u64,
    /// The earliest time of its next lease.
    #[serde(rename = "u", default, skip_serializing_if = "is_zero")]
    pub(super) due: u64,
    #[serde(rename = "a", default, skip_serializing_if = "is_zero_u32")]
    pub(super) attempts: u32,
    #[serde(rename = "d", default, skip_serializing_if = "Option::is_none")]
    pub(super) death: Option<Death>,
    #[serde(rename = "r", default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_redriven: bool,
}

/// How a delivery became a dead letter.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Death {
    #[serde(rename = "p")]
    pub(super) position: u64,
    #[serde(rename = "t")]
    pub(super) at: u64,
    #[serde(rename = "f")]
    pub(super) reason: Failure,
    #[serde(rename = "a", default)]
    pub(super) answer: Bytes,
}

/// The id of a delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Id(pub(super) DeliveryId);

impl Serialize for Id {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0.into_bytes())
    }
}

impl<'de> Deserialize<'de> for Id {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = serde_bytes::ByteArray::<16>::deserialize(deserializer)?;
        Ok(Self(DeliveryId::from_bytes(bytes.into_array())))
    }
}

impl Delivery {
    /// Encodes the delivery in the storage format, for callers that keep it elsewhere before queueing it.
    pub fn encode(&self) -> Bytes {
        let put = Put::accepted(std::slice::from_ref(self), 0);
        Record::Put(put).write().into()
    }

    /// Reads the result of [`Delivery::encode`]; `None` if it is damaged.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        match Record::read(bytes) {
            Ok(Record::Put(put)) => put.deliveries(|_| true).pop(),
            _ => None,
        }
    }

    /// The size of the event in storage, including its group ticket.
    pub(super) fn stored_len(&self) -> usize {
        let ticket = self.group_ticket.as_ref();
        self.event.len() + ticket.map_or(0, |ticket| ticket.encode().len())
    }

    fn stored_event(&self) -> StoredEvent<'_> {
        StoredEvent(match &self.group_ticket {
            Some(ticket) => Cow::Owned([&self.event[..], &ticket.encode()].concat()),
            None => Cow::Borrowed(&self.event[..]),
        })
    }
}

impl Row {
    /// Splits the stored ordinal. A workflow uses all of its bits for a timer number.
    pub(super) fn ordinal_and_priority(&self) -> (u32, Priority) {
        if self.workflow_id.is_none() && self.ordinal & FURTHER_IN_GROUP != 0 {
            (self.ordinal & !FURTHER_IN_GROUP, Priority::FurtherInGroup)
        } else {
            (self.ordinal, Priority::Normal)
        }
    }

    /// The earliest time of its next lease by this node's clock, which may differ from that of the node that wrote it.
    pub(super) fn due_here(&self) -> u64 {
        let is_ahead = |not_before: &u64| *not_before > micros(support::clock::now());
        let delayed = self.not_before.filter(is_ahead);
        let delayed = delayed.filter(|_| self.attempts == 0 && self.due != 0);
        delayed.map_or(self.due, super::clock::from_cluster_time)
    }

    /// What the delivery belongs to; `None` if the record does not say.
    pub(super) fn origin(&self) -> Option<Origin> {
        let subscription = self.subscription_id.clone().map(Origin::Subscription);
        let execution = || self.execution_id.map(Origin::Execution);
        let end = || self.end_of.map(|Id(id)| Origin::End(id));
        let workflow = || self.workflow_id.map(Origin::Workflow);
        subscription
            .or_else(execution)
            .or_else(end)
            .or_else(workflow)
    }
}

impl<'a> Record<'a> {
    pub(super) fn write(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.size_hint());
        rmp_serde::encode::write_named(&mut bytes, self)
            .expect("numbers, strings and bytes can be encoded");
        bytes
    }

    /// Estimates the encoded size, to avoid reallocating the buffer and copying the events.
    fn size_hint(&self) -> usize {
        match self {
            Self::Put(put) => {
                let events: usize = put.events.iter().map(|event| event.0.len()).sum();
                events + ROW_BYTES * (1 + put.deliveries.len())
            }
            _ => 0,
        }
    }

    pub(super) fn read(bytes: &'a [u8]) -> Result<Self, rmp_serde::decode::Error> {
        rmp_serde::from_slice(bytes)
    }
}

impl<'a> Put<'a> {
    /// Deliveries that are accepted now.
    pub(super) fn accepted(deliveries: &'a [Delivery], now: u64) -> Self {
        let mut put = Self::default();
        let mut last: Option<&Delivery> = None;
        for (delivery, since) in deliveries.iter().zip(since(now)) {
            // Deliveries of an event follow each other, and share its bytes.
            let is_shared = last.is_some_and(|last| {
                std::ptr::eq::<[u8]>(last.event.as_ref(), delivery.event.as_ref())
                    && last.group_ticket == delivery.group_ticket
            });
            if !is_shared {
                put.events.push(delivery.stored_event());
                last = Some(delivery);
            }
            let event = index(put.events.len() - 1);
            let not_before = delivery.not_before.map(micros);
            let (subscription_id, execution_id, end_of, workflow_id) = match &delivery.origin {
                Origin::Subscription(id) => (Some(id.clone()), None, None, None),
                Origin::Execution(id) => (None, Some(*id), None, None),
                Origin::End(id) => (None, None, Some(Id(*id)), None),
                Origin::Workflow(id) => (None, None, None, Some(*id)),
            };
            put.deliveries.push(Row {
                id: Id(delivery.id),
                event,
                space: delivery.space.clone(),
                function_id: delivery.function_id.clone(),
                alias: delivery.alias.clone(),
                subscription_id,
                execution_id,
                end_of,
                workflow_id,
                ordinal: match delivery.priority {
                    Priority::Normal | Priority::FirstInGroup | Priority::Overflow => {
                        delivery.ordinal
                    }
                    Priority::FurtherInGroup => delivery.ordinal | FURTHER_IN_GROUP,
                },
                accepted_at: micros(delivery.accepted_at),
                not_before,
                since,
                due: not_before.unwrap_or(0),
                attempts: 0,
                death: None,
                is_redriven: delivery.is_redriven,
            });
        }
        put
    }

    /// The event of one of its deliveries; `None` if the record does not contain that event.
    pub(super) fn event(&self, row: &Row) -> Option<&[u8]> {
        Some(&self.events.get(row.event as usize)?.0)
    }

    /// Decodes the deliveries that match `is_wanted`. Deliveries of the same event share its bytes.
    pub(super) fn deliveries(&self, mut is_wanted: impl FnMut(&Row) -> bool) -> Vec<Delivery> {
        let mut events: HashMap<u32, Bytes> = HashMap::new();
        let rows = self.deliveries.iter().filter(|row| is_wanted(row));
        let deliveries = rows.filter_map(|row| {
            let stored = self.event(row)?;
            let (bytes, group_ticket) = match GroupTicket::split(stored) {
                Some((event, ticket)) => (event, Some(Box::new(ticket))),
                None => (stored, None),
            };
            let (ordinal, priority) = row.ordinal_and_priority();
            let event = events.entry(row.event);
            let event = event.or_insert_with(|| Bytes::copy_from_slice(bytes));
            Some(Delivery {
                id: row.id.0,
                event: event.clone(),
                space: row.space.clone(),
                function_id: row.function_id.clone(),
                alias: row.alias.clone(),
                origin: row.origin()?,
                ordinal,
                accepted_at: system_time(row.accepted_at),
                not_before: row.not_before.map(system_time),
                priority,
                group_ticket,
                may_overflow: false,
                is_redriven: row.is_redriven,
            })
        });
        deliveries.collect()
    }

    /// A copy with only these deliveries and their events.
    pub(super) fn only(&self, rows: Vec<Row>) -> Self {
        let mut put = Self::default();
        let mut last = None;
        for mut row in rows {
            let Some(event) = self.events.get(row.event as usize) else {
                continue;
            };
            if last != Some(row.event) {
                last = Some(row.event);
                put.events.push(event.clone());
            }
            row.event = index(put.events.len() - 1);
            put.deliveries.push(row);
        }
        put
    }
}

/// Reads from a record why a delivery became a dead letter.
pub(super) fn death(body: &[u8], id: DeliveryId) -> Option<Death> {
    match Record::read(body) {
        Ok(Record::Died(died, death)) if died.0 == id => Some(death),
        Ok(Record::Put(put)) => {
            let row = put.deliveries.into_iter().find(|row| row.id.0 == id)?;
            row.death
        }
        _ => None,
    }
}

/// The times at which the deliveries of a batch count as accepted: one microsecond apart, so that they keep their order.
pub(super) fn since(now: u64) -> impl Iterator<Item = u64> {
    now..
}

/// Microseconds since 1970.
pub(super) fn micros(moment: SystemTime) -> u64 {
    let since = moment.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
}

/// The moment this many microseconds after 1970.
pub(super) fn system_time(micros: u64) -> SystemTime {
    // This does not overflow where `SystemTime` has 64 bits for the seconds.
    UNIX_EPOCH
        .checked_add(Duration::from_micros(micros))
        .unwrap_or(UNIX_EPOCH)
}

fn index(position: usize) -> u32 {
    u32::try_from(position).expect("a batch has far fewer than 2^32 events")
}

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde passes a reference"
)]
fn is_zero(value: &u64) -> bool {
    *value == 0
}

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde passes a reference"
)]
fn is_zero_u32(value: &u32) -> bool {
    *value == 0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::conformance;

    /// A row as it was written before there were executions.
    #[derive(Serialize, Deserialize)]
    struct PreviousRow {
        i: Id,
        e: u32,
        s: String,
        f: String,
        b: String,
        o: u32,
        t: u64,
        w: u64,
    }

    #[derive(Serialize)]
    enum PreviousRecord {
        #[serde(rename = "p")]
        Put {
            e: Vec<&'static serde_bytes::Bytes>,
            d: Vec<PreviousRow>,
        },
    }

    #[test]
    fn subscription_delivery_keeps_the_format_before_executions() {
        let id = Id(DeliveryId::random());
        let row = PreviousRow {
            i: id,
            e: 0,
            s: "default".into(),
            f: "mail".into(),
            b: "user.created,mail,%2F".into(),
            o: 0,
            t: 5,
            w: 7,
        };
        let former = PreviousRecord::Put {
            e: vec![serde_bytes::Bytes::new(b"event")],
            d: vec![row],
        };
        let former = rmp_serde::to_vec_named(&former).unwrap();
        let Record::Put(put) = Record::read(&former).unwrap() else {
            panic!("that is a put");
        };
        let deliveries = put.deliveries(|_| true);
        let subscription = SubscriptionId::from_url("user.created,mail,%2F");
        assert_eq!(deliveries[0].origin, Origin::Subscription(subscription));
        assert_eq!(Record::Put(Put::accepted(&deliveries, 7)).write(), former);
    }

    #[test]
    fn redrive_flag_is_stored() {
        let mut deliveries = conformance::deliveries("f", 1);
        deliveries[0].is_redriven = true;
        assert!(
            Delivery::decode(&deliveries[0].encode())
                .unwrap()
                .is_redriven
        );
    }

    #[test]
    fn ticket_is_stored_after_the_event_and_priority_in_the_ordinal() {
        let mut grouped = conformance::deliveries("f", 1).remove(0);
        let mut packed = grouped.clone();
        packed.event = Bytes::from_static(b"\xa1e\x93\xa1k\x02\xa6#group");
        packed.ordinal = 1 << 31;
        grouped.event = Bytes::from_static(b"\xa1e");
        grouped.priority = Priority::FurtherInGroup;
        grouped.group_ticket = Some(Box::new(GroupTicket {
            member_key: "k".into(),
            fencing_token: 2,
        }));
        assert_eq!(grouped.encode(), packed.encode());
        assert_eq!(grouped.stored_len(), packed.event.len());
        let read = Delivery::decode(&packed.encode()).unwrap();
        assert_eq!((read.ordinal, read.priority), (0, grouped.priority));
        assert_eq!(
            (read.event, read.group_ticket),
            (grouped.event, grouped.group_ticket)
        );
        // The same bytes inside an event are not a ticket.
        assert_eq!(GroupTicket::split(b"\xc4\x0b\x93\xa1k\x02\xa6#group"), None);
    }

    #[test]
    fn other_origins_and_the_alias_are_read_back_as_they_were() {
        for origin in [
            Origin::Execution(ExecutionId::at(SystemTime::now())),
            Origin::End(DeliveryId::random()),
            Origin::Workflow(ExecutionId::at(SystemTime::now())),
        ] {
            let written = Delivery {
                id: DeliveryId::random(),
                event: Bytes::from_static(b"invocation"),
                space: Space::default_space(),
                function_id: "mail".parse().unwrap(),
                alias: Some("live".parse().unwrap()),
                origin: origin.clone(),
                ordinal: 0,
                accepted_at: system_time(5),
                not_before: None,
                priority: Priority::Normal,
                group_ticket: None,
                may_overflow: false,
                is_redriven: false,
            };
            let record = Record::Put(Put::accepted(std::slice::from_ref(&written), 7)).write();
            let Record::Put(put) = Record::read(&record).unwrap() else {
                panic!("that is a put");
            };
            let read = put.deliveries(|_| true).remove(0);
            assert_eq!((read.origin, read.alias), (origin, written.alias));
        }
    }
}
