//! Converts a shell line to a `command` whose program receives SIGTERM itself.

use super::list;

/// Words that cannot follow `exec`.
const SHELL_WORDS: [&str; 5] = ["exec", "fi", "done", "esac", "}"];

/// Returns a TOML array: the line's words if it needs no shell, or else a call of the shell.
pub(super) fn to_toml(line: &str) -> String {
    let words: Vec<_> = line.split_whitespace().collect();
    let is_plain = |c: char| c.is_alphanumeric() || " -_./:,=@+%".contains(c);
    let is_program = |word: &&str| !word.contains('=') && !SHELL_WORDS.contains(word);
    if line.chars().all(is_plain) && words.first().is_some_and(is_program) {
        list(&words)
    } else {
        list(&[
            "sh",
            "-c",
            &with_exec(line).unwrap_or_else(|| line.to_owned()),
        ])
    }
}

/// Makes the last command replace the shell, which would not forward signals. Returns `None` if that could change the meaning.
fn with_exec(line: &str) -> Option<String> {
    let ends =
        ["&&", ";"].map(|separator| line.rfind(separator).map_or(0, |at| at + separator.len()));
    let (head, last) = line.split_at(ends[0].max(ends[1]));
    let first_word = last.split_whitespace().next()?;
    let is_simple = shlex::split(last).is_some()
        && !last.replace(">&", "").contains(['|', '&', '`', '\n'])
        && last.matches('(').count() == last.matches(')').count()
        && !first_word.starts_with('(')
        && !SHELL_WORDS.contains(&first_word);
    let exec = if first_word.contains('=') {
        "exec env"
    } else {
        "exec"
    };
    is_simple.then(|| {
        format!("{head} {exec} {}", last.trim_start())
            .trim_start()
            .to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_command_replaces_the_shell_where_that_is_safe() {
        for (line, expected) in [
            ("a --port $PORT 2>&1", Some("exec a --port $PORT 2>&1")),
            ("a; b && c -w $(nproc)", Some("a; b && exec c -w $(nproc)")),
            ("A=1 a", Some("exec env A=1 a")),
            ("a & b", None),
            ("a | b", None),
            ("a || b", None),
            ("a 'b; c'", None),
            ("(cd a && b)", None),
            ("while true; do a; done", None),
            ("a && exec b", None),
            ("a;", None),
        ] {
            assert_eq!(with_exec(line).as_deref(), expected, "{line}");
        }
    }

    #[test]
    fn plain_words_need_no_shell() {
        assert_eq!(to_toml("a  --b=c d:e"), r#"["a", "--b=c", "d:e"]"#);
        assert_eq!(to_toml("A=1 a"), r#"["sh", "-c", "exec env A=1 a"]"#);
    }
}
