//! Finds the user of a container in `/etc/passwd` and `/etc/group` of its image. The C library's lookup would load code from there.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::Error;

/// Who runs the program.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct User {
    pub(super) uid: u32,
    pub(super) gid: u32,
    /// All groups, with `gid`.
    pub(super) groups: Vec<u32>,
    pub(super) home: String,
}

const FILE_BYTES_MAX: u64 = 4 << 20;

impl User {
    /// Looks up `USER` or `USER:GROUP`. Numbers need no entry.
    pub(super) fn look_up(spec: &str) -> Result<Self, Error> {
        Self::resolve(spec, &read("/etc/passwd"), &read("/etc/group"))
    }

    fn resolve(spec: &str, passwd: &str, groups: &str) -> Result<Self, Error> {
        let (user, group) = spec.split_once(':').unwrap_or((spec, ""));
        let user = if user.is_empty() { "0" } else { user };
        let uid = find_id(passwd, user).ok_or_else(|| missing("user", user, "/etc/passwd"))?;
        let entry = entries(passwd)
            .find(|(id, fields)| *id == uid && (fields[0] == user || parse_id(user).is_some()));
        let field = |index: usize| entry.as_ref()?.1.get(index).copied();
        let gid = match group {
            "" => field(3).and_then(parse_id).unwrap_or(0),
            _ => find_id(groups, group).ok_or_else(|| missing("group", group, "/etc/group"))?,
        };
        // A group in the specification replaces all groups of the user.
        let name = field(0).filter(|name| group.is_empty() && !name.is_empty());
        let has_user = |members: &&str| members.split(',').any(|member| Some(member) == name);
        let others = entries(groups)
            .filter(|(id, fields)| *id != gid && fields.get(3).is_some_and(has_user))
            .map(|(id, _)| id);
        Ok(Self {
            uid,
            gid,
            groups: [gid].into_iter().chain(others).collect(),
            home: field(5)
                .filter(|home| !home.is_empty())
                .unwrap_or("/")
                .to_owned(),
        })
    }
}

/// The user and group IDs of `USER` or `USER:GROUP`, given the contents of an image's `/etc/passwd` and `/etc/group`.
///
/// # Errors
/// When they lack a name.
pub fn resolve_owner(spec: &str, passwd: &str, groups: &str) -> Result<(u32, u32), Error> {
    User::resolve(spec, passwd, groups).map(|user| (user.uid, user.gid))
}

/// Appends a line to a table that lacks its id. A link or a pipe in the table's place is left alone.
pub(super) fn add_entry(path: &str, line: &str) -> io::Result<()> {
    let found = Path::new(path).symlink_metadata();
    let table = read(path);
    let is_known = entries(line).any(|(id, _)| entries(&table).any(|(known, _)| known == id));
    if is_known || found.is_ok_and(|found| !found.is_file()) {
        return Ok(());
    }
    let mut file = OpenOptions::new().append(true).create(true).open(path)?;
    let is_ended = table.is_empty() || table.ends_with('\n');
    writeln!(file, "{}{line}", if is_ended { "" } else { "\n" })
}

/// A number is always an id, even if an entry has it as its name.
fn find_id(table: &str, name: &str) -> Option<u32> {
    parse_id(name).or_else(|| Some(entries(table).find(|(_, fields)| fields[0] == name)?.0))
}

/// The id and the fields of each valid line.
fn entries(table: &str) -> impl Iterator<Item = (u32, Vec<&str>)> {
    table
        .lines()
        .filter(|line| !line.starts_with('#'))
        .filter_map(|line| {
            let fields: Vec<_> = line.trim().splitn(7, ':').collect();
            Some((parse_id(fields.get(2)?)?, fields))
        })
}

/// Rejects `u32::MAX`, which the kernel reads as "leave unchanged", so the program would stay root.
fn parse_id(text: &str) -> Option<u32> {
    text.parse().ok().filter(|id| *id != u32::MAX)
}

fn missing(kind: &str, name: &str, file: &str) -> Error {
    Error::Invalid(format!(
        "the image runs as {kind} {name:?}, which is not listed in {file}: add the {kind} to the image, or set USER to a numeric ID"
    ))
}

/// An image without the file, or with a pipe in its place, has no entries.
fn read(path: &str) -> String {
    let mut bytes = Vec::new();
    if Path::new(path).is_file() {
        let _ = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes));
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    const PASSWD: &str =
        "root:x:0:0::/root:/bin/sh\r\nbroken\n\n7:x:0:0::/:\napp:x:1000:100::/home/app:/bin/sh";
    const GROUP: &str = "root:x:0:\nusers:x:100:app\naudio:x:29:other,app\nvideo:x:44:apple";

    #[test]
    fn names_and_numbers_resolve() {
        for (spec, uid, groups, home) in [
            ("", 0, &[0][..], "/root"),
            ("app", 1000, &[100, 29], "/home/app"),
            ("1000", 1000, &[100, 29], "/home/app"),
            ("app:video", 1000, &[44], "/home/app"),
            ("5:6", 5, &[6], "/"),
            ("7", 7, &[0], "/"),
        ] {
            let user = User::resolve(spec, PASSWD, GROUP).unwrap();
            let found = (user.uid, user.gid, &user.groups[..], &user.home[..]);
            assert_eq!(found, (uid, groups[0], groups, home), "{spec}");
        }
    }

    #[test]
    fn entry_is_added_unless_its_id_is_known() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("passwd");
        let path = path.to_str().unwrap();
        std::fs::write(path, PASSWD).unwrap();
        for line in ["other:x:1000:1::/:", "new:x:993:990::/home/new:"] {
            add_entry(path, line).unwrap();
        }
        assert_eq!(read(path), format!("{PASSWD}\nnew:x:993:990::/home/new:\n"));
    }

    #[test]
    fn missing_names_are_reported() {
        for (spec, expected) in [
            ("ghost", "user \"ghost\""),
            ("app:ghosts", "group \"ghosts\""),
            ("4294967295", "user \"4294967295\""),
            ("-1", "user \"-1\""),
        ] {
            let error = User::resolve(spec, PASSWD, GROUP).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn no_table_changes_a_numeric_user(uid in 0..3_u32, table in "[0-2aé:,#\n]{0,80}") {
            prop_assert_eq!(User::resolve(&uid.to_string(), &table, &table).unwrap().uid, uid);
        }
    }
}
