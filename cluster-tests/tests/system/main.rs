//! The tests that need more than those of `tests/cluster`: root, a container engine, a browser, other languages' tools, or what
//! `make test` installs into `target`.

mod accounts;
mod aws_api;
mod backups;
mod clients;
mod cloud;
mod compose;
mod console;
mod dev;
mod edge;
mod engine_outage;
mod full_disk;
mod function_logs;
mod functions_api;
mod guides;
mod history;
mod inner;
mod inside;
mod lambda_runtime;
mod machines;
mod misbehaving;
mod new;
mod openapi;
mod package;
mod partition;
mod plugins;
mod queue_replicas;
mod restart;
mod routing;
mod runtimes;
mod schedules;
mod secrets;
mod stored_data;
mod up;
mod updates;
mod web_servers;
