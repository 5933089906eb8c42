//! Image references, and the registry they point to.

/// A parsed image reference.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Reference<'a> {
    /// Registry and path as given, without tag and digest.
    pub(crate) repository: &'a str,
    /// The digest, `sha256:…`, if one is given.
    pub(crate) digest: Option<&'a str>,
}

/// The registry of image names that have none.
pub(crate) const DEFAULT_REGISTRY: &str = "docker.io";
/// An alias of the default registry.
pub(crate) const DEFAULT_REGISTRY_INDEX: &str = "index.docker.io";

impl<'a> Reference<'a> {
    pub(crate) fn parse(text: &'a str) -> Self {
        let (name, digest) = match text.split_once('@') {
            Some((name, digest)) => (name, Some(digest)),
            None => (text, None),
        };
        // A colon after the last slash begins a tag; one before it is a registry's port.
        let path_start = name.rfind('/').map_or(0, |slash| slash + 1);
        let repository = name[path_start..]
            .find(':')
            .map_or(name, |colon| &name[..path_start + colon]);
        Self { repository, digest }
    }

    /// The registry's host, with its port if it has one.
    pub(crate) fn registry(&self) -> &'a str {
        match self.host() {
            None | Some(DEFAULT_REGISTRY_INDEX) => DEFAULT_REGISTRY,
            Some(host) => host,
        }
    }

    /// The full name, which is the same for all ways to write a repository.
    pub(crate) fn full_repository(&self) -> String {
        let registry = self.registry();
        let path = self
            .host()
            .and_then(|host| self.repository.strip_prefix(host))
            .map_or(self.repository, |path| path.trim_start_matches('/'));
        if registry == DEFAULT_REGISTRY && !path.contains('/') {
            format!("{registry}/library/{path}")
        } else {
            format!("{registry}/{path}")
        }
    }

    /// The registry as the reference names it, if it does.
    fn host(&self) -> Option<&'a str> {
        let (host, _) = self.repository.split_once('/')?;
        (host.contains(['.', ':']) || host == "localhost").then_some(host)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, repository: &str, digest: Option<&str>, full: &str) {
        let reference = Reference::parse(text);
        assert_eq!(
            (reference.repository, reference.digest),
            (repository, digest),
            "{text}"
        );
        assert_eq!(reference.full_repository(), full, "{text}");
    }

    #[test]
    fn references_are_parsed() {
        check("hello", "hello", None, "docker.io/library/hello");
        check("hello:1.2", "hello", None, "docker.io/library/hello");
        check("team/hello:1", "team/hello", None, "docker.io/team/hello");
        check(
            "docker.io/team/hello",
            "docker.io/team/hello",
            None,
            "docker.io/team/hello",
        );
        check(
            "index.docker.io/hello",
            "index.docker.io/hello",
            None,
            "docker.io/library/hello",
        );
        check(
            "localhost:5000/hello",
            "localhost:5000/hello",
            None,
            "localhost:5000/hello",
        );
        check(
            "localhost:5000/hello:1",
            "localhost:5000/hello",
            None,
            "localhost:5000/hello",
        );
        check(
            "ghcr.io/a/b:x@sha256:12",
            "ghcr.io/a/b",
            Some("sha256:12"),
            "ghcr.io/a/b",
        );
    }
}
