//! The tests that an ordinary user can run, with the built programs, etcd, nats-server, pebble and curl.
//!
//! Run them with nextest: some change limits of their process, so each needs a process of its own.

mod actors;
mod architecture;
mod auth_matrix;
mod authorizers;
mod backlog;
mod backup;
mod certificates;
mod checker;
mod contexts;
mod dead_letters;
mod destinations;
mod doctor;
mod domains;
mod drain;
mod durable;
mod edge;
mod emit;
mod etcd_maintenance;
mod events;
mod executions;
mod hostile;
mod jobs;
mod limits;
mod logs;
mod machines;
mod many_records;
mod membership;
mod misbehaving;
mod move_to_etcd;
mod node_loss;
mod queue_etcd;
mod queue_nats;
mod routing;
mod scheduled_backups;
mod silent_peer;
mod startup;
mod store_outage;
mod streams;
mod subscriptions;
mod tls;
mod traces;
mod users;
mod versions;
mod websockets;
