//! The parts of the benchmark to run, and for how long.

use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail, ensure};

use super::cell::Comparison;
use super::headline::Headline;
use super::{
    alias, aws, backlogs, capacity, checks, cold, costs, dev, domain, emit, footprint, frozen,
    group_backlog, growth, job_batch, jobs, jwt, lambda, loss, main_job, native, overload,
    private_names, queues, registry, scale, template, tls, traces, variants, workflows, zip,
};

/// The selected rows, and the length of the measurements.
#[derive(Debug, Clone)]
pub struct Selection {
    rows: Rows,
    /// How many times each load runs.
    pub(super) rounds: usize,
    /// How long each load runs.
    pub(super) length: Duration,
    /// Like `rounds`, for loads whose sides take short turns.
    pub(super) short_rounds: usize,
    /// How long each side is under load in such a round.
    pub(super) short_length: Duration,
    /// The build of Hearth that replaces nginx as the reference.
    pub(super) against: Option<PathBuf>,
    /// The amount of data in the rows that fill a store, in percent.
    pub(super) size_percent: u32,
}

/// Which rows are measured.
#[derive(Debug, Clone)]
enum Rows {
    Headlines,
    All,
    Only(Vec<String>),
}

impl Default for Selection {
    fn default() -> Self {
        Self {
            rows: Rows::Headlines,
            rounds: 3,
            length: Duration::from_secs(1),
            short_rounds: 8,
            short_length: Duration::from_millis(400),
            against: None,
            size_percent: 100,
        }
    }
}

impl Selection {
    /// Reads the options of the command line.
    ///
    /// # Errors
    /// When one is unknown, or has no valid value.
    pub fn parse(arguments: impl IntoIterator<Item = String>) -> anyhow::Result<Self> {
        let mut selection = Self::default();
        let mut against = None;
        let mut arguments = arguments.into_iter();
        while let Some(flag) = arguments.next() {
            if flag == "--all" {
                selection.rows = Rows::All;
                continue;
            }
            let value = arguments
                .next()
                .with_context(|| format!("{flag} needs a value"));
            let what = || format!("{flag} needs a number");
            match flag.as_str() {
                "--only" => selection.only(&value?)?,
                "--against" => against = Some(value?),
                "--rounds" => selection.rounds(value?.parse().with_context(what)?)?,
                "--seconds" => selection.seconds(value?.parse().with_context(what)?)?,
                "--size" => selection.size(value?.parse().with_context(what)?)?,
                _ => bail!("unknown flag {flag}, see --help"),
            }
        }
        if let Some(binary) = against {
            selection.against(&binary)?;
        }
        Ok(selection)
    }

    /// The names of the selected rows.
    pub fn rows(&self) -> Vec<String> {
        names()
            .into_iter()
            .filter(|name| self.wants(name))
            .collect()
    }

    /// Makes another build the reference. Without `--only`, selects all rows that can compare builds.
    fn against(&mut self, binary: &str) -> anyhow::Result<()> {
        let path = std::fs::canonicalize(binary).with_context(|| format!("--against {binary}"))?;
        let is_program = path.is_file() && path.metadata()?.permissions().mode() & 0o111 != 0;
        ensure!(
            is_program,
            "--against {binary}: expected an executable file"
        );
        let possible: Vec<_> = Comparison::all()
            .filter(|comparison| comparison.is_with_nginx())
            .flat_map(Comparison::names)
            .chain(main_job::names_against_build())
            .chain(jobs::names())
            .chain([job_batch::NAME, group_backlog::NAME].map(str::to_owned))
            .collect();
        if let Rows::Only(rows) = &self.rows {
            if let Some(row) = rows.iter().find(|row| !possible.contains(row)) {
                bail!(
                    "--against cannot measure {row}, only {}",
                    possible.join(", ")
                );
            }
        } else {
            self.rows = Rows::Only(possible);
        }
        self.against = Some(path);
        Ok(())
    }

    /// Selects rows by their names in the table, separated by commas. A `*` at the end of a name stands for any rest.
    ///
    /// # Errors
    /// When a row does not exist.
    fn only(&mut self, list: &str) -> anyhow::Result<()> {
        let known = names();
        let mut selected = Vec::new();
        for name in list
            .split(',')
            .map(str::trim)
            .filter(|name| !name.is_empty())
        {
            let is_named = |row: &&String| match name.strip_suffix('*') {
                Some(prefix) => row.starts_with(prefix),
                None => row.as_str() == name,
            };
            let rows: Vec<_> = known.iter().filter(is_named).cloned().collect();
            ensure!(
                !rows.is_empty(),
                "there is no row {name}, the rows are {}",
                known.join(", ")
            );
            selected.extend(rows);
        }
        ensure!(!selected.is_empty(), "--only needs the name of a row");
        self.rows = Rows::Only(selected);
        Ok(())
    }

    /// Sets the amount of data, in percent.
    ///
    /// # Errors
    /// When that is not between 1 and 100.
    fn size(&mut self, percent: u32) -> anyhow::Result<()> {
        ensure!(
            (1..=100).contains(&percent),
            "--size {percent}: between 1 and 100 are possible"
        );
        self.size_percent = percent;
        Ok(())
    }

    /// Sets how many times each load runs.
    ///
    /// # Errors
    /// When that is fewer than three, which have no useful median.
    fn rounds(&mut self, rounds: usize) -> anyhow::Result<()> {
        ensure!(rounds >= 3, "--rounds {rounds}: at least 3 are needed");
        self.rounds = rounds;
        self.short_rounds = rounds;
        Ok(())
    }

    /// Sets how many seconds each load runs.
    ///
    /// # Errors
    /// When that is less than 0.1 or more than 60.
    fn seconds(&mut self, seconds: f64) -> anyhow::Result<()> {
        ensure!(
            (0.1..=60.0).contains(&seconds),
            "--seconds {seconds}: between 0.1 and 60 are possible"
        );
        self.length = Duration::from_secs_f64(seconds);
        self.short_length = self.length;
        Ok(())
    }

    pub(super) fn wants(&self, name: &str) -> bool {
        match &self.rows {
            Rows::Headlines => Headline::find(name).is_some(),
            Rows::All => true,
            Rows::Only(rows) => rows.iter().any(|row| row == name),
        }
    }

    /// The part of a number of records that `--size` selects.
    pub(super) fn scaled(&self, count: u32) -> u32 {
        count * self.size_percent / 100
    }

    pub(super) fn wants_any(&self, names: &[&str]) -> bool {
        names.iter().any(|name| self.wants(name))
    }
}

/// The names of all rows.
fn names() -> Vec<String> {
    let fixed = emit::NAMES
        .iter()
        .chain(&main_job::burst::NAMES)
        .chain(&main_job::proxied::NAMES)
        .chain(&[super::port_proxy::NAME, super::log_tail::NAME])
        .chain(&domain::NAMES)
        .chain(&super::transfers::NAMES)
        .chain(&aws::NAMES)
        .chain(&scale::NAMES)
        .chain(&checks::NAMES)
        .chain(&lambda::NAMES)
        .chain(&tls::NAMES)
        .chain(&queues::NAMES)
        .chain(&[job_batch::NAME, group_backlog::NAME])
        .chain(&workflows::steps::NAMES)
        .chain(&workflows::checkpoints::NAMES)
        .chain(&workflows::waiting::NAMES)
        .chain(&backlogs::NAMES)
        .chain(&registry::NAMES)
        .chain(&jwt::NAMES)
        .chain(&private_names::NAMES)
        .chain(&alias::NAMES)
        .chain(&growth::NAMES)
        .chain(&capacity::NAMES)
        .chain(&overload::NAMES)
        .chain(&traces::NAMES)
        .chain(&cold::NAMES)
        .chain(&native::NAMES)
        .chain(&zip::NAMES)
        .chain(&[template::BYTECODE, template::second_node::NAME])
        .chain(&[super::idle_reads::NAME, super::volume_backup::NAME])
        .chain(&super::stdio::NAMES)
        .chain(&[dev::NAME])
        .chain(&frozen::NAMES)
        .chain(&super::sleep::NAMES)
        .chain(&loss::NAMES)
        .chain(&loss::silent::NAMES)
        .chain(&[footprint::INSTANCE])
        .chain(&footprint::NAMES);
    main_job::names()
        .into_iter()
        .chain(Comparison::all().flat_map(Comparison::names))
        .chain(variants::names())
        .chain(super::cluster_size::names())
        .chain(costs::names())
        .chain(jobs::names())
        .chain(workflows::retention::names())
        .chain(fixed.map(|name| (*name).to_owned()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> anyhow::Result<Selection> {
        Selection::parse(line.split(' ').map(str::to_owned))
    }

    #[test]
    fn bad_arguments_are_refused_with_a_reason() {
        for (line, expected) in [
            ("--fast", "unknown flag --fast"),
            ("--rounds", "--rounds needs a value"),
            ("--rounds -1", "--rounds needs a number"),
            ("--seconds NaN", "between 0.1 and 60"),
            ("--size 0", "between 1 and 100"),
            ("--only ,", "needs the name of a row"),
            ("--against /nonexistent", "--against /nonexistent"),
            ("--against /", "expected an executable file"),
            ("--against /etc/passwd", "expected an executable file"),
            (
                "--against /bin/sh --only ready_ms",
                "cannot measure ready_ms",
            ),
        ] {
            let error = parse(line).unwrap_err().to_string();
            assert!(error.contains(expected), "{line}: {error}");
        }
    }

    #[test]
    fn against_selects_rows_that_compare_builds() {
        let all = parse("--against /bin/sh").unwrap();
        assert!(all.wants("raw_c64_rps") && !all.wants("warm_haproxy_c64_rps"));
        assert!(all.wants("main_nginx_burst_rps") && !all.wants("main_traefik_c64_rps"));
        assert!(all.wants("jobs_etcd_rps") && all.wants("batch_600_slots_s"));
        let some = parse("--against /bin/sh --only warm_c64_*").unwrap();
        assert_eq!(some.rows(), ["warm_c64_rps", "warm_c64_cpu_us"]);
    }

    #[test]
    fn default_selects_every_headline_and_nothing_else() {
        let mut rows = Selection::default().rows();
        let mut headlines = crate::headline::HEADLINES
            .each_ref()
            .map(|headline| headline.name);
        rows.sort_unstable();
        headlines.sort_unstable();
        assert_eq!(rows, headlines);
        assert_eq!(parse("--all").unwrap().rows(), names());
    }

    #[test]
    fn rows_of_the_training_exist() {
        let script = include_str!("../../../scripts/pgo.sh");
        let assignments = script
            .lines()
            .filter_map(|line| line.strip_prefix("rows")?.split_once('='));
        let list: String = assignments.map(|(_, rows)| rows).collect();
        Selection::default().only(&list).unwrap();
    }

    #[test]
    fn selection_refuses_unknown_rows() {
        let mut selection = Selection::default();
        assert!(selection.wants("cold_start_native"));
        selection.only("warm_c1_added, ready_ms").unwrap();
        assert!(selection.wants("ready_ms") && !selection.wants("cold_start_native"));
        selection.only("retention_etcd_*").unwrap();
        assert!(selection.wants("retention_etcd_key_ms"));
        assert!(!selection.wants("retention_embedded_key_ms"));
        let error = selection.only("warm").unwrap_err().to_string();
        assert!(
            error.contains("no row warm, ") && error.contains("forward_c64_rps"),
            "{error}"
        );
        assert!(selection.rounds(2).is_err() && selection.seconds(0.0).is_err());
    }
}
