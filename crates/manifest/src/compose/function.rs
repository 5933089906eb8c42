//! Writes the table of one function.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use protocol::Function;

use super::credentials::{has_word, is_secret};
use super::images::{MEMORY_MB, scratch_volumes};
use super::network::Endpoint;
use super::report::Report;
use super::secrets::Secrets;
use super::service::{Build, MountSource, Service};
use super::storage::{Mounts, definition};
use super::table::{Table, key, quoted};
use super::variables::{MARK, Variables};
use super::yaml::{Node, relative};
use crate::Error;

const VOLUME_MB: u64 = 2048;
const VOLUMES_MAX: usize = 16;
const SECRETS_MAX: usize = 64;

/// Compose has no start timeout, and many applications migrate their database before they listen.
const START_SECONDS: u64 = 120;

/// The longest start and stop timeouts that members may set.
const TIMEOUT_SECONDS_MAX: u64 = 300;

/// Compose has no limit on requests. This is as long as a deploy waits for a running one.
const REQUEST_TIMEOUT_MS: u64 = 900_000;

/// The default of `lambda.threads_max`, which caps `limits.threads`.
const THREADS_MAX: u64 = 1024;

/// What the tables of all functions depend on.
pub(super) struct Context<'a> {
    pub(super) dir: &'a Path,
    pub(super) project: &'a Node,
    pub(super) services: &'a [Service],
    pub(super) variables: &'a Variables,
    pub(super) secrets: &'a mut Secrets,
    pub(super) report: &'a mut Report,
    /// The volumes that several functions mount.
    pub(super) shared_volumes: BTreeSet<&'a String>,
    pub(super) volume_sizes: &'a BTreeMap<&'a String, u64>,
}

/// The domain of a service that publishes a port.
pub(super) struct Domain {
    pub(super) host: String,
    /// Whether it is plainly the application's site. Otherwise, the user chooses which ones are public.
    pub(super) is_enabled: bool,
}

pub(super) struct FunctionWriter<'a, 'b> {
    pub(super) context: &'a mut Context<'b>,
    pub(super) service: &'a Service,
    pub(super) mounts: &'a Mounts,
    pub(super) endpoint: &'a Endpoint,
    pub(super) domain: Option<Domain>,
    pub(super) table: Table,
}

impl FunctionWriter<'_, '_> {
    /// # Errors
    /// When a size, duration or number is malformed.
    pub(super) fn write(mut self) -> Result<Table, Error> {
        let service = self.service;
        match &service.build {
            Some(build) => self.write_build(build)?,
            None => self.table.set("image.from", quoted(&service.image)),
        }
        if service.is_one_shot {
            self.write_one_shot();
        } else {
            self.write_role()?;
            self.write_command();
        }
        if let Some(dir) = service.node.text_at("working_dir")? {
            self.table.set("workdir", quoted(dir));
        }
        let needs = self.endpoint.needs.iter();
        self.table.set_array(
            "needs",
            needs.map(|index| quoted(&self.context.services[*index].name)),
        );
        if !service.is_one_shot {
            self.write_health()?;
        }
        self.write_limits()?;
        self.write_sandbox()?;
        self.write_mounts();
        self.write_variables();
        Ok(self.table)
    }

    fn write_build(&mut self, build: &Build) -> Result<(), Error> {
        let Context {
            dir,
            project,
            variables,
            secrets,
            report,
            ..
        } = &mut *self.context;
        let context = relative(dir, &build.context);
        let at = self.service.at("build");
        if build.node.get("dockerfile_inline").is_some()
            || !build.context.join(&build.dockerfile).is_file()
        {
            report.problem(
                &at,
                "the Dockerfile is not a local file; add one, or set image.from",
            );
        }
        let is_remote = build
            .node
            .text_at("context")?
            .is_some_and(|context| context.contains(':'));
        if context != "." && !is_remote {
            self.table.set("dir", quoted(&context));
        }
        if build.dockerfile != "Dockerfile" {
            self.table
                .set("image.dockerfile", quoted(&build.dockerfile));
        }
        for (name, node) in build.node.entries()? {
            match name {
                "context" | "dockerfile" | "dockerfile_inline" | "args" | "secrets" => {}
                "target" => self.table.set("image.target", quoted(node.text()?)),
                "ssh" | "additional_contexts" | "privileged" => {
                    report.problem(&node.at, format!("builds cannot use {name}"));
                }
                _ => report.note(
                    &node.at,
                    format!("builds have no setting {name}, so it is left out"),
                ),
            }
        }
        for (name, node) in build.node.entries_at("args")? {
            let text = if node.is_null() {
                variables.get(name)
            } else {
                Some(node.text()?.to_owned())
            };
            let Some(text) = text else { continue };
            match secrets.public_value(&text).filter(|value| !is_secret(name, value)) {
                Some(_) => self.table.set(&key("image.args", name), quoted(&variables.resolve(&text, &node.at, report)?)),
                None => report.problem(
                    &node.at,
                    format!("the argument {name} is left out, because the image would reveal its secret; use image.secrets"),
                ),
            }
        }
        let mut build_secrets = Vec::new();
        for node in build.node.items_at("secrets") {
            let (name, definition) = definition(project, "secrets", node)?;
            let source = match definition
                .text_at("file")?
                .map(|file| definition.at.resolve(file))
            {
                Some(path) => format!("file = {}", quoted(&relative(&build.context, &path))),
                None => format!(
                    "env = {}",
                    quoted(definition.required_text_at("environment")?)
                ),
            };
            let name = quoted(node.text_at("target")?.unwrap_or(name));
            build_secrets.push(format!("{{ name = {name}, {source} }}"));
        }
        self.table.set_array("image.secrets", build_secrets);
        Ok(())
    }

    fn write_role(&mut self) -> Result<(), Error> {
        let table = &mut self.table;
        match &self.domain {
            Some(Domain {
                host,
                is_enabled: true,
            }) => {
                table.set_array("domains", [quoted(host)]);
                table.set("compress", true);
            }
            Some(Domain {
                host,
                is_enabled: false,
            }) => {
                table.comment("To make this server public, uncomment the next two lines.");
                table.comment(&format!("domains = [{}]", quoted(host)));
                table.comment("compress = true");
                table.set("eventFormat", quoted("raw"));
            }
            None => table.set("worker", true),
        }
        match self.endpoint.port {
            Some(port) => table.set("port", port),
            None if self.domain.is_some() => table.set("port", quoted("image")),
            None => {}
        }
        table.set("ports", quoted("all"));
        table.set_array(
            "aliases",
            self.endpoint.aliases.iter().map(|alias| quoted(alias)),
        );
        let node = &self.service.node;
        let replicas = node
            .get("deploy")
            .and_then(|deploy| deploy.get("replicas"))
            .or_else(|| node.get("scale"));
        let mut count = replicas.map(number).transpose()?.unwrap_or(1);
        if let Some(replicas) =
            replicas.filter(|_| count == 0 || (count > 1 && !self.mounts.volumes.is_empty()))
        {
            let message = "the function gets one instance, the least for a service and the most with a volume";
            self.context.report.note(&replicas.at, message);
            count = 1;
        }
        if self.domain.is_some() || count > 1 {
            table.set("scaling.min", count);
        }
        // Two instances of a scheduler must not overlap during a deploy. A volume implies this limit.
        if (self.mounts.volumes.is_empty() && self.domain.is_none()) || count > 1 {
            table.set("scaling.max", count);
        }
        Ok(())
    }

    fn write_command(&mut self) {
        let service = self.service;
        let mut entrypoint = &service.entrypoint.words[..];
        let mut command = &service.command.words[..];
        // An empty entry point removes the image's.
        if service.node.get("entrypoint").is_some() && entrypoint.iter().all(String::is_empty) {
            entrypoint = std::mem::take(&mut command);
        }
        self.write_words("entrypoint", entrypoint);
        self.write_words("command", command);
    }

    fn write_words(&mut self, key: &str, words: &[String]) {
        let items = words.iter().enumerate().map(|(index, word)| {
            let is_script = index > 0 && words[index - 1] == "-c";
            if is_script && !word.contains(MARK) {
                quoted(word)
            } else {
                self.context.secrets.toml(word)
            }
        });
        self.table.set_array(key, items);
    }

    fn write_health(&mut self) -> Result<(), Error> {
        let service = self.service;
        self.write_words("health.command", &service.health.words);
        let listens = self.endpoint.port.is_some() || self.domain.is_some();
        let mut start_seconds = if listens { START_SECONDS } else { 0 };
        if let Some(check) = service
            .node
            .get("healthcheck")
            .filter(|_| !service.health.words.is_empty())
        {
            let interval = check
                .get("interval")
                .map(seconds)
                .transpose()?
                .unwrap_or(30);
            let retries = check.get("retries").map(number).transpose()?.unwrap_or(3);
            let period = check
                .get("start_period")
                .map(seconds)
                .transpose()?
                .unwrap_or(0);
            start_seconds = period
                .saturating_add(interval.saturating_mul(retries))
                .max(START_SECONDS);
            if check.entries()?.len() > 1 {
                let message = "Hearth checks at its own interval; start_period and retries only extend the start timeout";
                self.context.report.note(&check.at, message);
            }
        }
        // Images that need much memory, such as those with a JVM, also start slowly.
        let is_slow = service
            .known
            .is_some_and(|known| known.memory_mb > MEMORY_MB);
        // An explicit timeout would shorten the first start on a new volume.
        if (start_seconds > 0 || is_slow) && !self.mounts.volumes.is_empty() {
            start_seconds = TIMEOUT_SECONDS_MAX;
        }
        if start_seconds > 0 || is_slow {
            self.table.set(
                "limits.startTimeoutSeconds",
                start_seconds.clamp(START_SECONDS, TIMEOUT_SECONDS_MAX),
            );
        }
        Ok(())
    }

    fn write_one_shot(&mut self) {
        let service = self.service;
        let has_entrypoint = service.node.get("entrypoint").is_some();
        let has_volumes = !self.mounts.volumes.is_empty();
        let message = if service.is_awaited {
            "the service runs once, so it becomes a release command, which may take 10 minutes"
        } else {
            "this is a guess from its name or command: the service seems to run once, so it becomes a release command, which may take 10 minutes; if it keeps running, make it a worker"
        };
        self.context.report.note(&service.node.at, message);
        let mut words = service.entrypoint.words.clone();
        if has_volumes {
            self.table.comment("Only a running function can have volumes, so this one sleeps between its release commands.");
            self.table.set("worker", true);
            self.table
                .set_array("entrypoint", ["sleep", "2147483647"].map(quoted));
            // That replaces the image's entry point, which only a Dockerfile reveals.
            let of_dockerfile = service
                .build
                .as_ref()
                .and_then(|build| build.all("ENTRYPOINT").next_back());
            let of_dockerfile = of_dockerfile.and_then(|words| serde_json::from_str(words).ok());
            words = of_dockerfile.filter(|_| !has_entrypoint).unwrap_or(words);
        } else {
            self.table.set("contract", quoted("stdio"));
            self.table.set("trial", false);
            if !has_entrypoint {
                self.table.set("releaseEntrypoint", true);
            }
        }
        words.retain(|word| !word.is_empty());
        words.extend(service.command.words.iter().cloned());
        let has_program = words
            .first()
            .is_some_and(|program| !program.starts_with('-'))
            && (has_entrypoint || !service.command.words.is_empty());
        let at = service.at("command");
        if !has_program && (has_volumes || has_entrypoint) {
            return self.context.report.problem(
                &at,
                "the service runs once, but its program is unknown; set `release`",
            );
        }
        if has_volumes && !has_entrypoint && service.build.is_none() {
            self.context.report.note(&at, "this release command replaces the image's entry point; if it needs that program, put it first");
        }
        self.write_words("release", &words);
    }

    fn write_limits(&mut self) -> Result<(), Error> {
        let service = self.service;
        let node = &service.node;
        let resources = node
            .get("deploy")
            .and_then(|deploy| deploy.get("resources"));
        let limit = |name: &str, short: &str| {
            resources
                .and_then(|all| all.get("limits")?.get(name))
                .or_else(|| node.get(short))
        };
        let shm_mb = node
            .get("shm_size")
            .map(mebibytes)
            .transpose()?
            .filter(|size| *size > 0);
        let memory_mb = limit("memory", "mem_limit")
            .map(mebibytes)
            .transpose()?
            .filter(|size| *size > 0);
        let memory_mb = memory_mb.unwrap_or_else(|| {
            let usual = service.known.map_or(MEMORY_MB, |known| known.memory_mb);
            u64::from(usual)
                .max(heap_mb(service).saturating_mul(2))
                .saturating_add(shm_mb.unwrap_or(0))
        });
        self.table.set("limits.memoryMb", memory_mb);
        if let Some(shm_mb) = shm_mb {
            self.table.set("limits.shmMb", shm_mb.min(memory_mb));
        }
        if let Some(cpus) = limit("cpus", "cpus") {
            let count: f64 = cpus
                .text()?
                .parse()
                .map_err(|_| cpus.at.error("the value is not valid, expected a number"))?;
            if count > 0.0 {
                self.table.set("limits.cpus", count);
            }
        }
        if let Some(threads) =
            limit("pids", "pids_limit").filter(|pids| !matches!(pids.text(), Ok("-1" | "0")))
        {
            let count = number(threads)?;
            if count > THREADS_MAX {
                let message = format!(
                    "nodes allow at most {THREADS_MAX} threads, unless an admin raises docker.pids_max"
                );
                self.context.report.note(&threads.at, message);
            }
            self.table.set("limits.threads", count);
        }
        if self.domain.is_some() {
            self.table.set("limits.timeoutMs", REQUEST_TIMEOUT_MS);
        }
        if let Some(period) = node.get("stop_grace_period") {
            let wanted = seconds(period)?;
            if wanted > TIMEOUT_SECONDS_MAX {
                self.context.report.note(
                    &period.at,
                    format!("only admins can set more than {TIMEOUT_SECONDS_MAX} s"),
                );
            }
            self.table.set(
                "limits.stopTimeoutSeconds",
                wanted.clamp(1, TIMEOUT_SECONDS_MAX),
            );
        }
        let report = &mut *self.context.report;
        if let Some(reserved) = resources.and_then(|all| all.get("reservations")) {
            match reserved.get("devices") {
                Some(devices) => {
                    report.problem(&devices.at, "containers cannot use the host's devices");
                }
                None => report.note(
                    &reserved.at,
                    "reservations are left out, because Hearth reserves the limits",
                ),
            }
        }
        for (name, other) in node
            .entries_at("deploy")?
            .into_iter()
            .filter(|(name, _)| !has_word("resources replicas", name))
        {
            report.note(&other.at, format!("{name} is left out"));
        }
        if !service.is_one_shot && matches!(node.text_at("restart")?, Some("no" | "false")) {
            report.note(
                &service.at("restart"),
                "Hearth restarts a function that exits; if this one runs once, use `release`",
            );
        }
        Ok(())
    }

    fn write_sandbox(&mut self) -> Result<(), Error> {
        let service = self.service;
        let node = &service.node;
        if let Some(user) = node
            .text_at("user")?
            .map(|user| user.trim_end_matches(':'))
            .filter(|user| !user.is_empty())
        {
            self.table.set("sandbox.user", quoted(user));
        }
        // In Compose, the image's program is PID 1. An unknown image may depend on that, as those with s6 do.
        let may_need_pid_1 = service.image.contains("linuxserver")
            || match &service.build {
                Some(build) => {
                    build.instructions.contains("s6-") || build.instructions.contains("\"/init\"")
                }
                None => !service.is_database(),
            };
        if !service.is_one_shot && !node.get("init").map_or(!may_need_pid_1, Node::is_true) {
            self.table.set(
                "sandbox.init",
                "false  # the program is PID 1, as in Compose",
            );
        }
        if node.text_at("network_mode")? == Some("none") {
            self.table.set("sandbox.network", false);
        }
        if node.get("read_only").is_some_and(Node::is_true) {
            if self.mounts.has_scratch_dirs {
                self.context.report.note(
                    &service.at("read_only"),
                    "the root stays writable, because only /tmp can be a tmpfs",
                );
            } else {
                self.table.set("sandbox.readOnlyRoot", true);
            }
        }
        self.write_capabilities()
    }

    fn write_capabilities(&mut self) -> Result<(), Error> {
        let service = self.service;
        let read = |key: &str| -> Result<BTreeSet<String>, Error> {
            let names = service.node.items_at(key).iter();
            names
                .map(|name| {
                    Ok(name
                        .text()?
                        .to_ascii_uppercase()
                        .trim_start_matches("CAP_")
                        .to_owned())
                })
                .collect()
        };
        let mut added = read("cap_add")?;
        let dropped = read("cap_drop")?;
        if added.remove("ALL") {
            self.context.report.problem(
                &service.at("cap_add"),
                "ALL is not supported; list the capabilities",
            );
        }
        if added.iter().any(|name| {
            name != "NET_BIND_SERVICE" && !Function::SERVER_CAPABILITIES.contains(&name.as_str())
        }) {
            self.context.report.note(
                &service.at("cap_add"),
                "only an admin can deploy these capabilities",
            );
        }
        let gets_defaults = match &self.domain {
            Some(domain) => domain.is_enabled,
            None => !service.is_one_shot,
        };
        if gets_defaults && added.is_empty() && dropped.is_empty() {
            return Ok(());
        }
        let kept = Function::SERVER_CAPABILITIES
            .into_iter()
            .filter(|name| !dropped.contains(*name) && !dropped.contains("ALL"));
        added.extend(kept.map(str::to_owned));
        let names: Vec<_> = added.iter().map(|name| quoted(name)).collect();
        self.table
            .set("sandbox.capabilities", format!("[{}]", names.join(", ")));
        Ok(())
    }

    fn write_mounts(&mut self) {
        let volumes = &self.mounts.volumes;
        if volumes.len() > VOLUMES_MAX {
            let message = format!("a function can have at most {VOLUMES_MAX} volumes");
            self.context
                .report
                .problem(&self.service.at("volumes"), message);
        }
        let dir = self
            .service
            .build
            .as_ref()
            .map_or(self.context.dir, |build| &build.context);
        for (name, path) in volumes.iter().take(VOLUMES_MAX) {
            let mut fields = vec![
                format!("path = {}", quoted(path)),
                format!("sizeMb = {}", self.context.volume_sizes[name]),
            ];
            fields.extend(
                self.context
                    .shared_volumes
                    .contains(name)
                    .then(|| "shared = true".to_owned()),
            );
            fields.extend(
                self.mounts
                    .seeds
                    .get(name)
                    .map(|(seed, _)| format!("seed = {}", quoted(&relative(dir, seed)))),
            );
            self.table.set(
                &key("volumes", name),
                format!("{{ {} }}", fields.join(", ")),
            );
        }
        let service = self.service;
        let in_memory = (service.mounts.iter())
            .filter(|mount| mount.source == MountSource::Memory)
            .map(|mount| mount.target.as_str());
        let mut temporary: BTreeSet<&str> = in_memory.collect();
        let command = [&service.entrypoint.words[..], &service.command.words]
            .concat()
            .join(" ");
        for path in scratch_volumes(&service.image, &command) {
            temporary.insert(path);
        }
        temporary.retain(|path| {
            !volumes
                .values()
                .any(|volume| Path::new(path).starts_with(volume))
        });
        self.table
            .set_array("temporary", temporary.into_iter().map(quoted));
        for (target, template) in &self.mounts.templates {
            self.table.set(&key("secretFiles", target), template);
        }
        for (target, source) in &self.mounts.files {
            self.table
                .set(&key("files", target), quoted(&relative(dir, source)));
        }
    }

    fn write_variables(&mut self) {
        let Context {
            secrets, report, ..
        } = &mut *self.context;
        // Compose sets no `$PORT`, and many programs would move to that port.
        if !self.service.is_database()
            && (!self.service.is_one_shot || self.service.env.contains_key("PORT"))
        {
            self.table.set("portVariable", false);
        }
        // pgAdmin moves to port 8080 if it cannot gain privileges, although it needs none for port 80 here.
        let has_port = ["PGADMIN_LISTEN_PORT", "PGADMIN_ENABLE_TLS"]
            .iter()
            .any(|name| self.service.env.contains_key(*name));
        if self.service.image.contains("pgadmin4") && !has_port {
            self.table.set("env.PGADMIN_LISTEN_PORT", quoted("80"));
        }
        let mut listed = Vec::new();
        for (file, name) in &self.mounts.secret_files {
            secrets.mark_used(name);
            let file = if file == name {
                String::new()
            } else if file.starts_with('/') {
                format!(", path = {}", quoted(file))
            } else {
                format!(", file = {}", quoted(file))
            };
            listed.push(format!("{{ name = {}{file} }}", quoted(name)));
        }
        for (name, variable) in &self.service.env {
            let is_identifier = name.starts_with(|c: char| c.is_ascii_alphabetic())
                && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');

            if name.contains(MARK) || name.is_empty() {
                report.problem(
                    &self.service.at("environment"),
                    "the name of a variable is empty or secret",
                );
            } else if let Some(secret) = secrets
                .name_of_placeholder(&variable.value)
                .filter(|_| is_identifier && name != "PORT" && listed.len() < SECRETS_MAX)
            {
                secrets.mark_used(&secret);
                listed.push(format!(
                    "{{ name = {}, env = {} }}",
                    quoted(&secret),
                    quoted(name)
                ));
            } else {
                self.table
                    .set(&key("env", name), secrets.toml(&variable.value));
            }
        }
        self.table.set_array("secrets", listed);
    }
}

/// The size of each volume in MiB, with room for its seed to double.
pub(super) fn volume_sizes(mounts: &[Mounts]) -> BTreeMap<&String, u64> {
    let names = mounts.iter().flat_map(|mounts| mounts.volumes.keys());
    let mut sizes: BTreeMap<_, _> = names.map(|name| (name, VOLUME_MB)).collect();
    for (name, (_, bytes)) in mounts.iter().flat_map(|mounts| &mounts.seeds) {
        sizes.insert(
            name,
            VOLUME_MB.max(bytes.saturating_mul(2).div_ceil(1 << 30) << 10),
        );
    }
    sizes
}

fn number(node: &Node) -> Result<u64, Error> {
    node.text()?.parse().map_err(|_| {
        node.at
            .error("the value is not valid, expected a whole number")
    })
}

fn seconds(node: &Node) -> Result<u64, Error> {
    let duration = humantime::parse_duration(node.text()?);
    let invalid = |_| {
        node.at
            .error("the duration is not valid, expected one such as 90s or 1m30s")
    };
    duration.as_ref().map(Duration::as_secs).map_err(invalid)
}

fn mebibytes(node: &Node) -> Result<u64, Error> {
    parse_mebibytes(node.text()?).ok_or_else(|| {
        node.at
            .error("the size is not valid, expected one such as 512m or 2g")
    })
}

/// Docker's units are powers of 1024, however they are spelled.
fn parse_mebibytes(text: &str) -> Option<u64> {
    let text = text.to_ascii_lowercase();
    let text = text.trim_end_matches(['b', 'i']);
    let unit = if text.ends_with(|c: char| c.is_ascii_digit()) {
        "b"
    } else {
        "ib"
    };
    let size: bytesize::ByteSize = format!("{text}{unit}").parse().ok()?;
    Some(size.as_u64().div_ceil(1 << 20))
}

/// The largest Java heap that the variables ask for.
fn heap_mb(service: &Service) -> u64 {
    let words = service
        .env
        .values()
        .flat_map(|variable| variable.value.split([' ', '"']));
    words
        .filter_map(|word| parse_mebibytes(word.strip_prefix("-Xmx")?))
        .max()
        .unwrap_or(0)
}
