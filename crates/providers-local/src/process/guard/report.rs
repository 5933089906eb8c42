//! The reports of a guard to its node, one per line.

use std::fmt;

/// One report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Report {
    /// The command runs, in this process group.
    Started(i32),
    /// The command could not be run.
    Failed(String),
    /// The machine lacks the memory, process IDs or file descriptors for it, or its disk fails.
    NodeFault(String),
    /// The guard kills it, or found that the kernel did, for this reason.
    Killed(String),
    /// The command and all its descendants exited. Holds the exit code, which is 128 or more for a signal.
    Exited(i64),
}

/// The node's command to ask the process group to end.
pub const TERMINATE: u8 = b'T';
/// The exit code of what was killed with SIGKILL.
pub(crate) const KILLED: i64 = 128 + 9;

/// The process ID of the command, if this line reports its start.
pub fn started_process_id(line: &str) -> Option<u32> {
    let Report::Started(id) = Report::parse(line)? else {
        return None;
    };
    id.try_into().ok()
}

impl Report {
    pub(crate) fn parse(line: &str) -> Option<Self> {
        let (word, rest) = line.split_once(' ')?;
        Some(match word {
            "started" => Self::Started(rest.parse().ok()?),
            "failed" => Self::Failed(rest.to_owned()),
            "fault" => Self::NodeFault(rest.to_owned()),
            "killed" => Self::Killed(rest.to_owned()),
            "exited" => Self::Exited(rest.parse().ok()?),
            _ => return None,
        })
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A line end within a reason would start another report.
        match self {
            Self::Started(group) => write!(f, "started {group}"),
            Self::Failed(why) => write!(f, "failed {}", why.replace('\n', " ")),
            Self::NodeFault(why) => write!(f, "fault {}", why.replace('\n', " ")),
            Self::Killed(why) => write!(f, "killed {}", why.replace('\n', " ")),
            Self::Exited(code) => write!(f, "exited {code}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_are_parsed_as_they_were_written() {
        for report in [
            Report::Started(7),
            Report::Failed("no such file".into()),
            Report::NodeFault("no memory".into()),
            Report::Killed("x".into()),
            Report::Exited(-1),
        ] {
            assert_eq!(Report::parse(&report.to_string()), Some(report));
        }
        assert_eq!(Report::parse("gossip 1"), None);
        assert_eq!(Report::parse("started x"), None);
        assert_eq!(Report::parse(""), None);
    }
}
