//! Suggests names for misspelled ones.

/// Returns the candidate with the smallest case-insensitive edit distance, if that is small relative to the name's
/// length.
pub fn nearest<'a>(name: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    /// Longer texts are not names.
    const CHARS_MAX: usize = 128;
    let len = name.chars().count();
    let name = name.to_ascii_lowercase();
    if len == 0 || len > CHARS_MAX {
        return None;
    }
    let distances = candidates.into_iter().filter_map(|candidate| {
        // A swap of two neighbouring letters counts as one edit.
        let distance = strsim::osa_distance(&name, &candidate.to_ascii_lowercase());
        (distance * 3 <= len.max(candidate.chars().count())).then_some((distance, candidate))
    });
    let (_, candidate) = distances.min_by_key(|(distance, _)| *distance)?;
    Some(candidate)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misspelled_name_finds_the_nearest() {
        let names = [
            "awsAccessKeyId",
            "awsSecretAccessKey",
            "awsSessionToken",
            "region",
            "arn",
        ];
        for (name, expected) in [
            ("awsSecretKey", Some("awsSecretAccessKey")),
            ("awsAccessKeyID", Some("awsAccessKeyId")),
            ("regoin", Some("region")),
            ("anr", Some("arn")),
            ("timeout", None),
            ("x", None),
            ("", None),
        ] {
            assert_eq!(nearest(name, names), expected, "{name}");
        }
    }
}
