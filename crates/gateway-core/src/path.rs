//! How the path of a request is escaped before it is compared with routes.

use percent_encoding::{AsciiSet, CONTROLS};

/// The characters that a path cannot contain. `%` is not among them, so that existing escapes stay as they are.
pub const NOT_IN_PATH: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'#')
    .add(b'<')
    .add(b'>')
    .add(b'?')
    .add(b'\\')
    .add(b'^')
    .add(b'`')
    .add(b'{')
    .add(b'|')
    .add(b'}');
